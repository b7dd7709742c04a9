package rexec

import (
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"ssi/internal/id"
)

const (
	// maxIdle is how many streams to a node are kept for later commands, and idleTime for
	// how long.
	maxIdle  = 8
	idleTime = 30 * time.Second
	// staleTimeout bounds the first reply on a pooled stream. Its network may be dead while another works, and TCP
	// takes minutes to notice.
	staleTimeout = 2 * time.Second
	// legacyTime is how long to remember that a node runs the first version of ssi.
	legacyTime = time.Minute
)

// streamPool keeps idle streams to other nodes for later commands.
type streamPool struct {
	mu     sync.Mutex
	closed bool
	conns  map[id.Node][]*idleStream
	legacy map[id.Node]time.Time // when each node was found not to support Streams
}

func newStreamPool() streamPool {
	return streamPool{conns: map[id.Node][]*idleStream{}, legacy: map[id.Node]time.Time{}}
}

type idleStream struct {
	net.Conn
	end *time.Timer
}

// take removes and returns a stream to a node, or nil.
func (p *streamPool) take(n id.Node) net.Conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.conns[n]
	for len(l) > 0 {
		last := l[len(l)-1]
		l = l[:len(l)-1]
		p.conns[n] = l
		if last.end.Stop() {
			return last.Conn
		}
	}
	return nil
}

// put adds a stream to the pool, or closes it if the pool is full or closed.
func (p *streamPool) put(n id.Node, c net.Conn) {
	_ = c.SetDeadline(time.Time{})
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed || len(p.conns[n]) >= maxIdle {
		_ = c.Close()
		return
	}
	s := &idleStream{Conn: c}
	s.end = time.AfterFunc(idleTime, func() { p.drop(n, s) })
	p.conns[n] = append(p.conns[n], s)
}

// drop closes a stream that was not used.
func (p *streamPool) drop(n id.Node, s *idleStream) {
	p.mu.Lock()
	p.conns[n] = slices.DeleteFunc(p.conns[n], func(o *idleStream) bool { return o == s })
	p.mu.Unlock()
	_ = s.Close()
}

// forget closes the streams to a node.
func (p *streamPool) forget(n id.Node) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.conns[n] {
		if s.end.Stop() {
			_ = s.Close()
		}
	}
	delete(p.conns, n)
}

func (p *streamPool) close() {
	p.mu.Lock()
	p.closed = true
	nodes := slices.Collect(maps.Keys(p.conns))
	p.mu.Unlock()
	for _, n := range nodes {
		p.forget(n)
	}
}

// isLegacy reports whether a node is known to run the first version of ssi.
func (p *streamPool) isLegacy(n id.Node) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Since(p.legacy[n]) < legacyTime
}

func (p *streamPool) markLegacy(n id.Node) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.legacy[n] = time.Now()
}
