package ics

import (
	"context"
	"slices"
	"sync"
	"time"

	"ssi/internal/id"
	"ssi/internal/wire"
)

const (
	// maxIdle is the number of idle connections that a transport keeps, and idleTime how long it keeps each.
	maxIdle  = 32
	idleTime = time.Minute
)

// OpenPooled is like OpenBulk, but saves the TLS handshake: it uses the connection of an earlier stream with the same
// name, if one is idle. If that connection turns out to be dead, it makes a new one, so the handler may see the header
// twice.
func (t *Transport) OpenPooled(ctx context.Context, to id.Node, name string, header []byte) (Stream, error) {
	return t.open(ctx, to, hello{name: name, header: header, pooled: true})
}

// pool holds idle connections, oldest first.
type pool struct {
	mu   sync.Mutex
	idle []*idleConn
}

// poolKey says which streams may use a connection. The name keeps the effect of Hasten within one kind of stream.
type poolKey struct {
	peer    id.Node
	name    string
	narrow  bool
	service *service // an outage may have killed the connection unnoticed
}

type idleConn struct {
	poolKey
	c      *conn
	expiry *time.Timer
}

func (p *pool) put(key poolKey, c *conn) {
	entry := &idleConn{poolKey: key, c: c}
	p.mu.Lock()
	entry.expiry = time.AfterFunc(idleTime, func() { p.discard(func(e *idleConn) bool { return e == entry }) })
	p.idle = append(p.idle, entry)
	oldest, full := p.idle[0], len(p.idle) > maxIdle
	p.mu.Unlock()
	if full {
		p.discard(func(e *idleConn) bool { return e == oldest })
	}
}

// take removes the connection that was used last, and returns it or nil.
func (p *pool) take(key poolKey) *conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, e := range slices.Backward(p.idle) {
		if e.poolKey == key {
			e.expiry.Stop()
			p.idle = slices.Delete(p.idle, i, i+1)
			return e.c
		}
	}
	return nil
}

// discard closes the connections that match.
func (p *pool) discard(match func(*idleConn) bool) {
	var gone []*conn
	p.mu.Lock()
	p.idle = slices.DeleteFunc(p.idle, func(e *idleConn) bool {
		if !match(e) {
			return false
		}
		e.expiry.Stop()
		gone = append(gone, e.c)
		return true
	})
	p.mu.Unlock()
	for _, c := range gone {
		c.abort(nil)
	}
}

// dialPooled says hello on an idle connection, or else on a new one.
func (t *Transport) dialPooled(ctx context.Context, p *peer, key poolKey, h hello) (*conn, error) {
	c := t.pool.take(key)
	if c == nil {
		return t.dial(ctx, p, protoBulk, h)
	}
	limited, cancel := context.WithTimeout(ctx, t.limits.DialTimeout)
	defer cancel()
	stop := context.AfterFunc(limited, func() { c.abort(nil) })
	refusal, err := c.greet(h)
	switch {
	case !stop() || err != nil:
		c.abort(nil)
		t.pool.discard(func(e *idleConn) bool { return e.peer == p.node }) // they share its fate
		return t.dial(ctx, p, protoBulk, h)
	case refusal != nil:
		c.abort(nil)
		return nil, refusal
	}
	return c, nil
}

// serveNext waits for another hello on a connection whose stream has ended, and serves it.
func (t *Transport) serveNext(c *conn, from Remote) {
	_ = c.SetReadDeadline(time.Now().Add(2 * idleTime)) // the read fails too
	body, err := wire.ReadFrame(c, maxHello)
	var h hello
	if err == nil {
		h, err = decodeHello(body)
	}
	if err != nil || h.incarnation != from.Incarnation || c.SetReadDeadline(time.Time{}) != nil {
		c.abort(nil)
		return
	}
	from.Epoch = h.epoch
	t.serveBulk(c, from, h)
}
