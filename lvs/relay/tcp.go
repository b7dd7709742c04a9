package relay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"ssi/internal/retry"
)

const (
	maxConns   = 4096
	maxTries   = 3
	dialTime   = 2 * time.Second
	bufferSize = 16 << 10
	// errorPause follows an error of a socket, as when the daemon has no descriptors left.
	errorPause = 100 * time.Millisecond
)

// keepAlive ends the idle connections of clients and servers that have died.
func keepAlive() net.KeepAliveConfig {
	return net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 5 * time.Second, Count: 6}
}

// accept serves a listener until it is closed.
func (f *front) accept(l *net.TCPListener) {
	r := f.relay
	for {
		client, err := l.AcceptTCP()
		if err != nil {
			if r.fatal(err) {
				return
			}
			continue
		}
		r.mu.Lock()
		full := r.conns >= maxConns
		if !full {
			r.conns++
		}
		r.mu.Unlock()
		if full {
			reset(client)
			r.warn("refused a connection", fmt.Errorf("%d are relayed, which is the limit", maxConns))
			continue
		}
		r.wg.Go(func() {
			f.serve(client)
			r.mu.Lock()
			defer r.mu.Unlock()
			r.conns--
		})
	}
}

// fatal reports whether an error is the end of a front; after others it pauses.
func (r *Relay) fatal(err error) bool {
	if errors.Is(err, net.ErrClosed) {
		return true
	}
	r.warn("clients must wait", err)
	return retry.Pause(r.ctx, errorPause) != nil
}

// serve joins a client to a server. One that has just closed its port, or died, costs no connection: the next gets it.
func (f *front) serve(client *net.TCPConn) {
	r := f.relay
	dialer := net.Dialer{Timeout: dialTime, KeepAliveConfig: keepAlive()}
	var tried []*server
	for range maxTries {
		r.mu.Lock()
		s := f.choose(tried)
		r.mu.Unlock()
		if s == nil {
			break
		}
		c, err := dialer.DialContext(r.ctx, "tcp", s.addr.String())
		if err == nil {
			join(r.ctx, client, c.(*net.TCPConn), s)
		}
		r.mu.Lock()
		s.active--
		r.mu.Unlock()
		if err == nil {
			return
		}
		tried = append(tried, s)
	}
	reset(client)
}

// join copies both ways until both have ended. What is no orderly end on one side is a reset on the other.
func join(ctx context.Context, client, upstream *net.TCPConn, s *server) {
	abort := func() {
		reset(client)
		reset(upstream)
	}
	defer context.AfterFunc(ctx, abort)()
	var wg sync.WaitGroup
	wg.Go(func() { pass(upstream, client, &s.in, abort) })
	pass(client, upstream, &s.out, abort)
	wg.Wait()
	_, _ = client.Close(), upstream.Close() // the kernel sends what is left
}

// pass is one way. If the receiver takes no more, what it has sent is still for the other way to deliver, which then
// finds the cause.
func pass(to, from *net.TCPConn, count *atomic.Uint64, abort func()) {
	b := make([]byte, bufferSize)
	for {
		n, err := from.Read(b)
		if errors.Is(err, io.EOF) {
			_ = to.CloseWrite() // else it is gone
			return
		}
		if err != nil {
			abort()
			return
		}
		count.Add(uint64(n))
		if _, err := to.Write(b[:n]); err != nil {
			_ = from.SetWriteDeadline(time.Now().Add(dialTime)) // its peer may not read before it has written
			return
		}
	}
}

func reset(c *net.TCPConn) {
	_, _ = c.SetLinger(0), c.Close() // else it was closed before
}
