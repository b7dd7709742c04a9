package cfstest

import (
	"fmt"
	"net"
	"sync"
	"time"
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

func newRelay(delay time.Duration, server func() string) (*relay, error) {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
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
	for buf := make([]byte, 64<<10); ; {
		n, err := from.Read(buf)
		time.Sleep(r.delay)
		if !r.passes(from) || err != nil {
			return
		}
		if _, err := to.Write(buf[:n]); err != nil {
			return
		}
	}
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
