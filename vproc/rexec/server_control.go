package rexec

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/retry"
	"ssi/internal/wire"
	"ssi/vproc/migrate"
	"ssi/vproc/rexec/protocol"
)

// socketName is the name of rexecd's socket in the run directory.
const socketName = keeper.RexecSocket

const (
	// controlPause is how long the node daemon waits before it connects to rexecd again.
	controlPause = 50 * time.Millisecond
	// maxQueuedExits limits the exits queued while rexecd is disconnected.
	maxQueuedExits = 4096
	// controlTimeout is how long a daemon may take to read a control message.
	controlTimeout = 5 * time.Second
	// maxQueries limits concurrent queries to other nodes. rexecd repeats those that are dropped.
	maxQueries = 8
)

// control is the node daemon's end of the control connection to rexecd. It reconnects automatically.
type control struct {
	s       *Server
	path    string
	queries chan struct{} // semaphore for queries in progress
	wg      sync.WaitGroup
	direct  atomic.Pointer[bool] // see Server.AcceptsDirect

	mu    sync.Mutex
	conn  net.Conn // nil: not connected
	exits [][]byte // queued while disconnected
	state []byte   // the last MsgFence or MsgServe

	leaseEnd time.Duration
	expired  bool               // rexecd must still be told that this node was declared dead
	down     map[id.Node][]byte // the last MsgNodeDown for each node

	tunnels map[id.Node]bool // tunnels that are open or opening
}

func newControl(s *Server, expired bool) *control {
	c := &control{s: s, path: filepath.Join(s.c.RunDir, socketName), queries: make(chan struct{}, maxQueries),
		tunnels: map[id.Node]bool{}, expired: expired, down: map[id.Node][]byte{}}
	c.wg.Go(c.run)
	return c
}

func (c *control) close() {
	c.mu.Lock()
	if c.conn != nil {
		_ = c.conn.Close()
	}
	c.mu.Unlock()
	c.wg.Wait()
}

// run keeps the connection until the server ends.
func (c *control) run() {
	for !c.s.closing() {
		conn, err := c.dial(protocol.ConnControl, c.s.c.Node)
		if err == nil {
			c.serve(conn)
		}
		_ = retry.Pause(c.s.ctx, controlPause)
	}
}

// dial opens a connection of the given type to rexecd.
func (c *control) dial(what byte, node id.Node) (net.Conn, error) {
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: c.path, Net: "unix"})
	if err != nil {
		return nil, err
	}
	if _, err := conn.Write(binary.BigEndian.AppendUint16([]byte{what}, uint16(node))); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}

// serve uses one connection until it ends.
func (c *control) serve(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	c.mu.Lock()
	c.conn = conn
	c.sendState()
	c.mu.Unlock()
	in := resume.Reader{R: conn}
	for !c.s.closing() {
		f, err := in.Next()
		if err != nil {
			break
		}
		c.handleMessage(f[0], f[protocol.HeadSize:])
	}
	c.mu.Lock()
	c.conn = nil
	c.mu.Unlock()
}

// sendState tells rexecd what it may have missed while disconnected. c.mu must be held.
func (c *control) sendState() {
	if c.expired {
		c.send(protocol.Message(protocol.MsgFence, []byte(protocol.DeclaredDead)...))
		c.expired = false
		if err := c.s.saveIncarnation(); err != nil {
			c.s.log.Error("cannot record the incarnation; a restart of the node daemon will kill remote commands",
				"op", "rexec", "err", err)
		}
	}
	c.sendLeaseEnd()
	for node, b := range c.down {
		if c.s.hasLeft(node) {
			c.send(b)
		}
	}
	c.send(protocol.Message(protocol.MsgLease,
		binary.BigEndian.AppendUint32(nil, uint32(c.s.c.Lease.Milliseconds()))...))
	if c.state != nil {
		c.send(c.state)
	}
	for _, b := range c.exits {
		c.send(b)
	}
	c.exits = nil
}

// sendLeaseEnd sends MsgRenew. c.mu must be held.
func (c *control) sendLeaseEnd() {
	if c.s.mayFreeze() {
		c.send(protocol.Message(protocol.MsgRenew, binary.BigEndian.AppendUint64(nil, uint64(c.leaseEnd))...))
	}
}

func (c *control) renew(until time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.leaseEnd = until; c.conn != nil {
		c.sendLeaseEnd()
	}
}

// send writes a message, and closes the connection on failure. c.mu must be held.
func (c *control) send(b []byte) {
	_ = c.conn.SetWriteDeadline(time.Now().Add(controlTimeout))
	if _, err := c.conn.Write(b); err != nil {
		_ = c.conn.Close()
	}
}

func (c *control) notify(b []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn != nil {
		c.send(b)
	}
}

// exited forwards a report from PID 1. It queues reports while disconnected, because commands outlive the connection.
func (c *control) exited(e proc.Exit) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.conn != nil:
		c.send(protocol.Message(protocol.MsgExit, wire.Append(nil, e)...))
	case len(c.exits) < maxQueuedExits:
		c.exits = append(c.exits, protocol.Message(protocol.MsgExit, wire.Append(nil, e)...))
	}
}

// fence sends MsgFence, or MsgServe if cause is empty.
func (c *control) fence(cause string) {
	b := protocol.Message(protocol.MsgServe)
	if cause != "" {
		b = protocol.Message(protocol.MsgFence, []byte(cause)...)
	}
	c.mu.Lock()
	c.state = b
	c.mu.Unlock()
	c.notify(b)
}

func (c *control) peerDown(node id.Node, cause string) {
	b := protocol.Message(protocol.MsgNodeDown, append(binary.BigEndian.AppendUint16(nil, uint16(node)), cause...)...)
	c.mu.Lock()
	c.down[node] = b
	c.mu.Unlock()
	c.notify(b)
}

// handleMessage handles a control message from rexecd.
func (c *control) handleMessage(k byte, data []byte) {
	places := c.s.c.Places
	pid := func() (id.PID, bool) { return id.PID(binary.BigEndian.Uint32(data)), data[4] == 1 }
	var a protocol.CallerQuery
	var d migrate.CommitQuery
	switch {
	case k == protocol.MsgReset:
		places.ForgetGuests()
		c.direct.Store(new(len(data) > 0 && data[0] == 1))
	case k == protocol.MsgPlaceholder && len(data) == 5:
		places.SetStandIn(pid())
	case k == protocol.MsgPlaced && len(data) == 5:
		places.SetHere(pid())
	case k == protocol.MsgArriving && len(data) == 5:
		places.SetArriving(pid())
	case k == protocol.MsgRestartSpawn && c.s.c.RestartSpawn != nil:
		if err := c.s.c.RestartSpawn(); err != nil {
			c.s.log.Warn("cannot restart the spawn daemon", "op", "restart", "err", err)
		}
	case k == protocol.MsgCallerQuery && wire.Decode(data, &a):
		c.startQuery(func() { c.queryCaller(a) })
	case k == protocol.MsgCommitQuery && wire.Decode(data, &d):
		c.startQuery(func() {
			switch migrate.AskSource(c.s.ctx, c.s.c.Peers, d) {
			case protocol.CallerGone:
				c.notify(protocol.Message(protocol.MsgCallerGone, d.Session.Token[:]...))
			case migrate.Committed:
				c.notify(protocol.Message(protocol.MsgCommitted, d.Session.Token[:]...))
			}
		})
	case k == protocol.MsgHeld && len(data) == 6:
		places.SetHeld(id.PID(binary.BigEndian.Uint32(data)), id.Node(binary.BigEndian.Uint16(data[4:])))
	case k == protocol.MsgAdoption && len(data) == 2 && c.s.c.AdoptionChanged != nil:
		c.s.c.AdoptionChanged(id.Node(binary.BigEndian.Uint16(data)))
	case k == protocol.MsgOpenTunnel && len(data) == 2:
		owner := id.Node(binary.BigEndian.Uint16(data))
		c.wg.Go(func() { c.tunnel(owner) })
	case k == protocol.MsgOpenPages && len(data) == 2:
		origin := id.Node(binary.BigEndian.Uint16(data))
		c.wg.Go(func() { c.openPages(origin) })
	}
}

// startQuery runs a query in the background, unless maxQueries are already running.
func (c *control) startQuery(ask func()) {
	select {
	case c.queries <- struct{}{}:
		c.wg.Go(func() {
			ask()
			<-c.queries
		})
	default:
	}
}

// openDaemon connects to rexecd for a command from the given node. It waits if rexecd is starting.
func (c *control) openDaemon(from id.Node) (net.Conn, error) {
	end := time.Now().Add(protocol.OpenTimeout)
	for {
		conn, err := c.dial(protocol.ConnCommand, from)
		if err == nil || time.Now().After(end) || c.s.closing() {
			return conn, err
		}
		_ = retry.Pause(c.s.ctx, controlPause)
	}
}

// queryCaller queries the caller's node, and notifies rexecd if the caller has exited. Without an answer it does
// nothing.
func (c *control) queryCaller(a protocol.CallerQuery) {
	is := protocol.CallerState(a.Session)
	if a.Node != 0 {
		ctx, cancel := context.WithTimeout(c.s.ctx, protocol.OpenTimeout)
		defer cancel()
		conn, err := c.s.c.Peers.OpenBulk(ctx, a.Node, Callers, wire.Append(nil, a.Session)[protocol.TokenSize:])
		if err != nil {
			return
		}
		defer func() { _ = conn.Close() }()
		_ = conn.SetReadDeadline(time.Now().Add(protocol.OpenTimeout))
		var answer [1]byte
		if _, err := io.ReadFull(conn, answer[:]); err != nil {
			return
		}
		is = answer[0]
		if is == protocol.CallerStopped && !protocol.IsStopped(a.Session.Caller) {
			// the command has the same PID here, or has ended
			_, _ = conn.Write([]byte{protocol.CallerAlive})
		}
	}
	if is == protocol.CallerGone {
		c.notify(protocol.Message(protocol.MsgCallerGone, a.Session.Token[:]...))
	}
}

// HandleCallers serves a Callers stream, on which another node asks whether a local caller is alive.
func (s *Server) HandleCallers(header []byte, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	var b protocol.Session
	if !wire.Decode(append(make([]byte, protocol.TokenSize), header...), &b) {
		return
	}
	_ = conn.SetDeadline(time.Now().Add(protocol.OpenTimeout))
	is := protocol.CallerState(b)
	if is == protocol.CallerStopped && s.c.Places.Elsewhere(id.PID(b.Caller)) == 0 {
		is = protocol.CallerAlive // the command has a different PID, so the other node cannot check its state
	}
	if _, err := conn.Write([]byte{is}); err != nil || is != protocol.CallerStopped {
		return
	}
	if _, err := io.ReadFull(conn, make([]byte, 1)); err == nil {
		if fd, err := b.Open(); err == nil {
			_ = unix.PidfdSendSignal(fd, unix.SIGCONT, nil, 0)
			_ = unix.Close(fd)
		}
	}
}
