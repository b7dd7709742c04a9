package ics

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"

	"ssi/internal/errno"
	"ssi/internal/id"
)

// The protocols, by their ALPN names.
const (
	protoICS  = "ssi-ics"
	protoRaft = "ssi-raft"
	protoBulk = "ssi-bulk"
	protoJoin = "ssi-join"
)

// conn is one connection the transport knows of, from accept or dial to its
// end. It is the net.Conn that the protocols and the users of streams see.
type conn struct {
	net.Conn // the TLS connection; before the handshake, and to the node itself, the plain one
	raw      net.Conn
	t        *Transport
	inbound  bool

	// Set by identify before the connection is used, then constant; Transport.mu.
	peer    id.Node
	role    string
	proto   string
	chain   []*x509.Certificate
	control bool        // exempt from fencing, or sees to that by itself
	calls   *serverConn // of a connection that this node serves calls on

	counted Traffic // the totals at the last TakeTraffic, which alone uses them

	survives bool // see SurviveOutages; Transport.mu
	pooled   bool // the outcome of the last hello

	incarnation atomic.Uint64 // of the peer, from its hello; 0: not known yet
	cause       atomic.Pointer[error]
	ended       func(cause error) // told of the end, with its cause or nil; Transport.mu

	direct atomic.Pointer[direct] // below a connection for calls, in place of raw

	twin *conn      // the other end, of a connection of the node with itself
	sock *socket    // below TLS; nil to the node itself
	rmu  sync.Mutex // one Read at a time
	wmu  sync.Mutex // one Write at a time
	once sync.Once
}

// track registers a new connection; nil if the transport is closed, then raw
// is closed.
func (t *Transport) track(raw net.Conn, inbound bool) *conn {
	c := &conn{Conn: raw, raw: raw, t: t, inbound: inbound}
	t.mu.Lock()
	closed := t.closed
	if !closed {
		t.conns[c] = struct{}{}
	}
	t.mu.Unlock()
	if closed {
		_ = raw.Close()
		return nil
	}
	return c
}

// identify notes who is on the other side.
func (c *conn) identify(tc *tls.Conn, peer id.Node, role, proto string) {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	if tc != nil {
		c.Conn = tc
		c.chain = tc.ConnectionState().PeerCertificates
	}
	c.peer, c.role, c.proto = peer, role, proto
}

// setCause gives the connection's end a reason, if it has none; true if it was
// this one.
func (c *conn) setCause(cause error) bool {
	return cause != nil && c.cause.CompareAndSwap(nil, &cause)
}

// abort ends the connection at once: nothing is flushed, no alert is sent, a
// blocked read or write returns cause.
func (c *conn) abort(cause error) {
	c.setCause(cause)
	// Without TLS the other end would take this for the orderly end.
	other := c.twin != nil && c.twin.setCause(c.explain(errCut))
	_ = c.raw.Close() // the descriptor is gone either way
	c.forget()
	if d := c.direct.Load(); d != nil {
		_ = d.Close() // likewise
	}
	if other {
		c.twin.abort(nil)
	}
}

// Close ends the connection in the orderly way of TLS. That may write, for at
// most the five seconds crypto/tls allows itself.
func (c *conn) Close() error {
	err := c.Conn.Close()
	c.forget()
	return err
}

func (c *conn) forget() {
	c.once.Do(func() {
		c.t.mu.Lock()
		delete(c.t.conns, c)
		c.t.mu.Unlock()
		c.disown()
	})
}

// disown ends the stream of a connection, which may stay open; see own.
func (c *conn) disown() {
	c.t.mu.Lock()
	ended := c.ended
	c.ended, c.control, c.survives = nil, false, false
	c.t.mu.Unlock()
	if ended != nil {
		ended(c.causeOfEnd())
	}
}

// own has ended called when the connection ends: to give back the place of a stream, and to end the
// context of a handler. If it has ended, that happens now.
func (c *conn) own(control bool, ended func(cause error)) {
	c.t.mu.Lock()
	_, open := c.t.conns[c]
	c.control = control
	if open {
		c.ended = ended
	}
	c.t.mu.Unlock()
	if !open {
		ended(c.causeOfEnd())
	}
}

func (c *conn) causeOfEnd() error {
	if cause := c.cause.Load(); cause != nil {
		return *cause
	}
	return nil
}

// CloseWrite sends the end of the stream; the other direction goes on.
func (c *conn) CloseWrite() error {
	if w, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return c.explain(w.CloseWrite())
	}
	return errors.ErrUnsupported
}

func (c *conn) Read(b []byte) (int, error) {
	n, err := c.read(b)
	return n, c.explain(err)
}

func (c *conn) Write(b []byte) (int, error) {
	n, err := c.write(b)
	return n, c.explain(err)
}

func (c *conn) read(b []byte) (int, error) { return c.readFrom(c.Conn, b) }

// readFrom reads from r, which is c.Conn or reads from it.
func (c *conn) readFrom(r io.Reader, b []byte) (int, error) {
	if c.sock == nil || c.sock.raw == nil {
		return r.Read(b)
	}
	c.rmu.Lock()
	defer c.rmu.Unlock()
	return c.sock.readPaced(r, b)
}

func (c *conn) write(b []byte) (int, error) {
	if c.sock == nil || c.sock.raw == nil {
		return c.Conn.Write(b)
	}
	c.wmu.Lock()
	defer c.wmu.Unlock()
	return c.sock.writePaced(c.Conn, b)
}

// explain turns the error of a broken connection into one that says why.
func (c *conn) explain(err error) error {
	if err == nil {
		return nil
	}
	if cause := c.cause.Load(); cause != nil {
		return *cause
	}
	if errors.Is(err, io.EOF) || errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, net.ErrClosed) {
		return err
	}
	return errno.New(errno.Unavailable, "", c.peer, "connection lost: %w", err)
}
