package ics

import (
	"context"
	"net"

	"ssi/internal/errno"
	"ssi/internal/id"
)

const (
	outgoing = 0
	incoming = 1
)

// OpenBulk opens a stream to the handler of a name on a node (this node too).
// It returns when the handler's node accepted it. ctx bounds the opening only.
func (t *Transport) OpenBulk(ctx context.Context, to id.Node, name string, header []byte) (Stream, error) {
	return t.open(ctx, to, hello{name: name, header: header})
}

func (t *Transport) open(ctx context.Context, to id.Node, h hello) (Stream, error) {
	s, err := t.openStream(ctx, to, h)
	if err != nil {
		return nil, withOp(err, "open "+h.name, to)
	}
	return s, nil
}

func (t *Transport) openStream(ctx context.Context, to id.Node, h hello) (Stream, error) {
	name, header := h.name, h.header
	if name == "" || len(name) > MaxBulkName || len(header) > MaxBulkHeader {
		return nil, errno.New(errno.Invalid, "", to, "name of %d bytes, header of %d: too long",
			len(name), len(header))
	}
	p := t.peerOf(to)
	if p == nil {
		return nil, errno.New(errno.Unavailable, "", to, "no such node, or the daemon is stopping")
	}
	l, err := p.reachable(t.control(name))
	if err != nil {
		return nil, err
	}
	release, ok := p.countStream(outgoing)
	if !ok {
		return nil, errno.New(errno.Full, "", to, "the limit of %d open streams to the node is reached",
			t.limits.StreamsPerPeer)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(l.ctx, cancel)()
	h.to = l.Incarnation
	key := poolKey{peer: to, name: name, narrow: p.narrow.Load(), service: t.service.Load()}
	var c *conn
	switch {
	case to == t.cfg.Self:
		c, err = t.openSelf(h)
	case h.pooled:
		c, err = t.dialPooled(ctx, p, key, h)
	default:
		c, err = t.dial(ctx, p, protoBulk, h)
	}
	if err != nil {
		release()
		if l.ctx.Err() != nil {
			return nil, context.Cause(l.ctx)
		}
		return nil, err
	}
	c.own(t.control(name), func(error) { release() })
	if c.pooled {
		return newPooledStream(c, func() { t.pool.put(key, c) }), nil
	}
	return c, nil
}

// Hasten is for a stream of small messages that somebody waits for, before its first use. Its reader waits as those of
// calls do (direct.go). A writer that is held up takes a thread, and only Abort wakes it.
func Hasten(s Stream) {
	withConn(s, func(c *conn) {
		if c.sock == nil || c.sock.fast != nil {
			return
		}
		if d, is := c.t.directly(c, &c.t.nearStream).(*direct); is {
			c.sock.Conn, c.sock.fast, d.yields = d, d, true
		}
	})
}

// SurviveOutages keeps a stream open while this node is fenced. It is for streams that cannot be resumed and that
// need no lease. The stream still ends when a view shows that either node was declared dead.
func SurviveOutages(s Stream) {
	withConn(s, func(c *conn) {
		c.t.mu.Lock()
		defer c.t.mu.Unlock()
		c.control, c.survives = true, true
	})
}

// Abort ends a stream at once, and wakes who reads or writes it. The other side reads an error after what was sent,
// unless CloseWrite has come before.
func Abort(s Stream) {
	switch s := s.(type) {
	case *conn:
		s.abort(net.ErrClosed)
	case *pooledStream:
		s.abort()
	}
}

func (p *peer) countStream(dir int) (release func(), ok bool) {
	if int(p.streams[dir].Add(1)) > p.t.limits.StreamsPerPeer {
		p.streams[dir].Add(-1)
		return nil, false
	}
	return func() { p.streams[dir].Add(-1) }, true
}

// serveBulk answers a request for a stream and runs its handler.
func (t *Transport) serveBulk(c *conn, from Remote, h hello) {
	control := t.control(h.name)
	if t.starting(control) {
		ctx, cancel := context.WithTimeout(t.ctx, t.limits.DialTimeout*2/3) // the caller still hears why not
		t.awaitStart(ctx)
		cancel()
	}
	handler, release, refusal := t.admitBulk(from, h, control)
	if c.pooled = h.pooled && refusal == nil; refusal != nil {
		t.answer(c, refusal)
		_ = c.Close() // orderly, so that the refusal is read
		return
	}
	if !t.answer(c, nil) {
		release()
		return
	}
	t.runBulk(c, from, h, handler, release, control)
}

func (t *Transport) admitBulk(from Remote, h hello, control bool) (BulkHandler, func(), *errno.Error) {
	t.mu.Lock()
	handler := t.bulk[h.name]
	t.mu.Unlock()
	if handler == nil {
		return nil, nil, errno.New(errno.NotFound, "", t.cfg.Self,
			"unknown stream %q; the node may run a different version",
			oneLine([]byte(h.name)))
	}
	if err := t.admit(from, h.to, control); err != nil {
		return nil, nil, err
	}
	p := t.peerOf(from.Node)
	if p == nil {
		return nil, nil, errno.New(errno.Unavailable, "", t.cfg.Self, "the node's daemon is stopping")
	}
	release, ok := p.countStream(incoming)
	if !ok {
		return nil, nil, errno.New(errno.Full, "", t.cfg.Self, "%d streams of node %d are open, which is the limit",
			t.limits.StreamsPerPeer, from.Node)
	}
	return handler, release, nil
}

// runBulk calls the handler with a context that ends with the connection, and
// so with the peer's life and, unless the stream is exempt, with this node's
// permission to serve. A handler may simply read: that ends too.
func (t *Transport) runBulk(c *conn, from Remote, h hello, handler BulkHandler, release func(), control bool) {
	ctx, cancel := context.WithCancelCause(t.ctx)
	c.own(control, func(cause error) {
		release()
		cancel(cause)
	})
	if s := t.service.Load(); !control && !s.ok {
		c.abort(errno.New(errno.Fenced, "", t.cfg.Self, "fenced: %s", s.why)) // fenced between admission and here
	}
	var s Stream = c
	if c.pooled {
		s = newPooledStream(c, func() { t.serveNext(c, from) })
	}
	handler(ctx, from, h.header, s)
	_ = s.Close() // the handler said all it had to
}

// openSelf is OpenBulk to this node, without the network.
func (t *Transport) openSelf(h hello) (*conn, error) {
	from := Remote{Node: t.cfg.Self, Incarnation: t.cfg.Incarnation, Epoch: t.view.Load().epoch}
	control := t.control(h.name)
	handler, release, refusal := t.admitBulk(from, h, control)
	if refusal != nil {
		return nil, refusal
	}
	near, err := t.dialSelf(protoBulk, func(far *conn) { t.runBulk(far, from, h, handler, release, control) })
	if err != nil {
		release()
	}
	return near, err
}

// selfPair is a tracked connection of this node with itself.
func (t *Transport) selfPair(proto string) (near, far *conn, err error) {
	a, b, err := socketPair()
	if err != nil {
		return nil, nil, errno.New(errno.Other, "", t.cfg.Self, "%w", err)
	}
	near, far = t.track(a, false), t.track(b, true)
	if near == nil || far == nil {
		_, _ = a.Close(), b.Close()
		return nil, nil, errClosed(t.cfg.Self)
	}
	near.twin, far.twin = far, near
	for _, c := range []*conn{near, far} {
		c.identify(nil, t.cfg.Self, "", proto)
		c.incarnation.Store(uint64(t.cfg.Incarnation))
	}
	return near, far, nil
}

// dialSelf is a connection of this node with itself, whose far end serve has.
func (t *Transport) dialSelf(proto string, serve func(far *conn)) (*conn, error) {
	near, far, err := t.selfPair(proto)
	if err != nil {
		return nil, err
	}
	if !t.spawn(func() { serve(far) }) {
		near.abort(nil)
		far.abort(nil)
		return nil, errClosed(t.cfg.Self)
	}
	return near, nil
}
