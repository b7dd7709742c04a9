package rexec

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"path/filepath"
	"sync"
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

// socketName is that of the role rexecd, in the run directory.
const socketName = keeper.RexecSocket

const (
	// controlPause is how long the node role waits before it connects to rexecd again.
	controlPause = 50 * time.Millisecond
	// maxHeld is how many exits are held for a rexecd that is not connected.
	maxQueuedExits = 4096
	// noteTime is how long rexecd may take to read a note.
	controlTimeout = 5 * time.Second
	// maxAsks is how many callers are asked for at once; the others are asked for later.
	maxQueries = 8
)

// control is the node role's connection to rexecd. It is made anew when it ends.
type control struct {
	s       *Server
	path    string
	queries chan struct{} // holds one for each question that is under way
	wg      sync.WaitGroup

	mu    sync.Mutex
	conn  net.Conn // nil: not connected
	exits [][]byte // exits
	state []byte   // the last noteFence or noteServe

	tunnels map[id.Node]bool // that are being made, or there
}

func newControl(s *Server) *control {
	c := &control{s: s, path: filepath.Join(s.c.RunDir, socketName), queries: make(chan struct{}, maxQueries),
		tunnels: map[id.Node]bool{}}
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

// dial connects to rexecd and says for what.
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
	c.send(protocol.Message(protocol.MsgLease, binary.BigEndian.AppendUint32(nil, uint32(c.s.c.Lease.Milliseconds()))...))
	if c.state != nil {
		c.send(c.state)
	}
	for _, b := range c.exits {
		c.send(b)
	}
	c.exits = nil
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

// send writes a note; mu is held. One that is not read ends the connection.
func (c *control) send(b []byte) {
	_ = c.conn.SetWriteDeadline(time.Now().Add(controlTimeout))
	if _, err := c.conn.Write(b); err != nil {
		_ = c.conn.Close()
	}
}

func (c *control) connected() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.conn != nil
}

func (c *control) notify(b []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn != nil {
		c.send(b)
	}
}

// exited passes on what PID 1 reports. What was reported while there is no connection
// is held: the commands may have gone on without this role.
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

// fence tells whether commands may run: an empty cause says that they may.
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
	c.notify(protocol.Message(protocol.MsgNodeDown, append(binary.BigEndian.AppendUint16(nil, uint16(node)), cause...)...))
}

// take acts on a note of rexecd.
func (c *control) handleMessage(k byte, data []byte) {
	places := c.s.c.Places
	pid := func() (id.PID, bool) { return id.PID(binary.BigEndian.Uint32(data)), data[4] == 1 }
	var a protocol.CallerQuery
	var d migrate.CommitQuery
	switch {
	case k == protocol.MsgReset:
		places.ForgetGuests()
	case k == protocol.MsgPlaceholder && len(data) == 5:
		places.SetStandIn(pid())
	case k == protocol.MsgPlaced && len(data) == 5:
		places.SetHere(pid())
	case k == protocol.MsgRestartSpawn && c.s.c.RestartSpawn != nil:
		if err := c.s.c.RestartSpawn(); err != nil {
			c.s.log.Warn("spawn role", "op", "restart", "err", err)
		}
	case k == protocol.MsgCallerQuery && wire.Decode(data, &a):
		c.startQuery(func() { c.queryCaller(a) })
	case k == protocol.MsgCommitQuery && wire.Decode(data, &d):
		c.startQuery(func() {
			if migrate.WasAborted(c.s.ctx, c.s.c.Peers, d) {
				c.notify(protocol.Message(protocol.MsgCallerGone, d.Session.Token[:]...))
			}
		})
	case k == protocol.MsgOpenTunnel && len(data) == 2:
		owner := id.Node(binary.BigEndian.Uint16(data))
		c.wg.Go(func() { c.tunnel(owner) })
	case k == protocol.MsgOpenPages && len(data) == 2:
		origin := id.Node(binary.BigEndian.Uint16(data))
		c.wg.Go(func() { c.openPages(origin) })
	}
}

// inquire asks a question of rexecd beside all else, if there is room for it.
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

// openDaemon connects to rexecd for a command of a node. It waits for a role that is
// being started.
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

// ask asks the caller's node, and tells rexecd if the caller has ended. No answer says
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
		if is == protocol.CallerStopped && !protocol.IsStopped(a.Session.Caller) { // the command has the same PID here, or has ended
			_, _ = conn.Write([]byte{protocol.CallerAlive})
		}
	}
	if is == protocol.CallerGone {
		c.notify(protocol.Message(protocol.MsgCallerGone, a.Session.Token[:]...))
	}
}

// HandleCallers serves a stream of kind Callers: another node asks whether a caller of
// this one still lives.
func (s *Server) HandleCallers(header []byte, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	var b protocol.Session
	if !wire.Decode(append(make([]byte, protocol.TokenSize), header...), &b) {
		return
	}
	_ = conn.SetDeadline(time.Now().Add(protocol.OpenTimeout))
	is := protocol.CallerState(b)
	if is == protocol.CallerStopped && s.c.Places.Elsewhere(id.PID(b.Caller)) == 0 {
		is = protocol.CallerAlive // it is no surrogate: the asker cannot tell by its PID whether the command is stopped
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
