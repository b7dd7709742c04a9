package cfstest

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// relay is the network between one client and the server.
type relay struct {
	listener *net.TCPListener
	server   func() string // its address; "" while there is none
	delay    time.Duration

	mu     sync.Mutex
	mended sync.Cond
	silent bool
	conns  map[*net.TCPConn]bool
}

// Forward relays connections from an address of the loopback interface to another until the test ends, with a delay
// in each direction. It gives another file system the network of Options.Delay.
func Forward(t testing.TB, from, to string, delay time.Duration) {
	t.Helper()
	r, err := newRelay(netip.MustParseAddrPort(from), delay, func() string { return to })
	must(t, err)
	t.Cleanup(func() {
		_ = r.listener.Close()
		r.cut()
	})
}

func newRelay(at netip.AddrPort, delay time.Duration, server func() string) (*relay, error) {
	l, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(at))
	if err != nil {
		return nil, fmt.Errorf("relay: %w", err)
	}
	r := &relay{listener: l, server: server, delay: delay, conns: map[*net.TCPConn]bool{}}
	r.mended.L = &r.mu
	go func() {
		for conn, err := l.AcceptTCP(); err == nil; conn, err = l.AcceptTCP() {
			go r.serve(conn)
		}
	}()
	return r, nil
}

func (r *relay) serve(client *net.TCPConn) {
	defer r.note(client)()
	if !r.passes(client) {
		return
	}
	addr := r.server()
	if addr == "" {
		return
	}
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return // the client sees the end, and tries again
	}
	server := conn.(*net.TCPConn)
	defer r.note(server)()
	var back sync.WaitGroup
	back.Go(func() { r.copy(client, server) })
	r.copy(server, client)
	back.Wait()
}

// note lets cut find a connection, and returns what closes it.
func (r *relay) note(conn *net.TCPConn) (end func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.conns[conn] = true
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.conns, conn)
		_ = conn.Close()
	}
}

func (r *relay) copy(to, from *net.TCPConn) {
	defer to.Close()
	var in io.Reader = from
	if r.delay > 0 {
		late := delayed(from, r.delay)
		defer late.Close()
		in = late
	}
	for buf := make([]byte, 64<<10); ; {
		n, err := in.Read(buf)
		if !r.passes(from) || err != nil {
			return
		}
		if _, err := to.Write(buf[:n]); err != nil {
			return
		}
	}
}

// delayed returns the data of from a delay after it has arrived. Up to 16 MiB are on their way, so the delay does not
// limit the throughput. Its goroutines end with from.
func delayed(from io.Reader, delay time.Duration) io.ReadCloser {
	type segment struct {
		data []byte
		due  time.Time
	}
	line := make(chan segment, 256)
	go func() {
		defer close(line)
		buf := make([]byte, 64<<10)
		for n, err := from.Read(buf); err == nil; n, err = from.Read(buf) {
			line <- segment{bytes.Clone(buf[:n]), time.Now().Add(delay)}
		}
	}()
	out, in := io.Pipe()
	go func() {
		defer in.Close()
		for s := range line {
			for left := time.Until(s.due); left > 0; left = time.Until(s.due) {
				_ = unix.Nanosleep(new(unix.NsecToTimespec(int64(left))), nil) // a timer may be 1 ms late
			}
			_, _ = in.Write(s.data) // fails once out is closed
		}
	}()
	return out
}

// passes waits for the end of a silence, and reports whether the connection has not been cut.
func (r *relay) passes(conn *net.TCPConn) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.silent && r.conns[conn] {
		r.mended.Wait()
	}
	return r.conns[conn]
}

func (r *relay) silence(on bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.silent = on
	r.mended.Broadcast()
}

func (r *relay) cut() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for conn := range r.conns {
		_ = conn.SetLinger(0)
		_ = conn.Close()
	}
	clear(r.conns)
	r.mended.Broadcast()
}
