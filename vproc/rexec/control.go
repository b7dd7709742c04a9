package rexec

import (
	"encoding/binary"
	"net"
	"path/filepath"
	"sync"
	"time"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/retry"
	"ssi/internal/usock"
	"ssi/internal/wire"
)

// socketName is that of the role rexecd, in the run directory.
const socketName = keeper.RexecSocket

// The first byte of a connection to the role rexecd says what it is.
const (
	ConnControl     = 'C' // the node role's number follows (2 bytes), then notes both ways
	ConnCommand     = 'R' // the number of the caller's node (2 bytes), then what opens a command
	ConnMigration   = 'M' // the same, then a stream of kind Moves
	ConnOrder       = 'O' // the number of a target, then an order to move a process there: see order.go
	ConnShrink      = 'S' // two bytes, then a shrinking
	ConnGuestTunnel = 'G' // the number of a node, then its stream of kind Packets
	ConnOwnerTunnel = 'W' // the number of a node, then the stream of kind Packets that noteTunnel has asked for
	ConnPageServer  = 'L' // the number of a node, then its stream of kind Pages
	ConnPageClient  = 'P' // the number of a node, then the stream of kind Pages that notePages has asked for

	ConnSocketCall = usock.ForErrand // from the role iod
)

// A note is what the roles node and rexecd tell each other: frames of package resume.
const (
	MsgExit         = iota + 1 // to rexecd: a process ended, stopped or went on: a proc.Exit
	MsgNodeDown                // to rexecd: a node (2 bytes) left the membership, why
	MsgFence                   // to rexecd: the commands of other nodes end, why
	MsgServe                   // to rexecd: commands may run
	MsgLease                   // to rexecd: milliseconds (4 bytes) for which they may without a node role
	MsgCallerGone              // to rexecd: the caller who is asked for (16 bytes) has ended
	MsgReset                   // to node: all stand-ins and placed processes follow
	MsgPlaceholder             // to node: a process (4 bytes) is a stand-in or not (1 byte)
	MsgPlaced                  // to node: a process (4 bytes) lives here for its surrogate or not (1 byte)
	MsgRestartSpawn            // to node: the role spawn hangs
	MsgCallerQuery             // to node: has a caller ended? See bond
	MsgCommitQuery             // to node: has a process that waits here stayed where it was? A doubt
	MsgOpenTunnel              // to node: a stream of kind Packets is wanted, to a node (2 bytes)
	MsgOpenPages               // to node: the same of kind Pages
)

// note makes a frame.
func Message(k byte, data ...byte) []byte {
	b := make([]byte, HeadSize, HeadSize+len(data))
	resume.PutHead(b, k, len(data))
	return append(b, data...)
}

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
		conn, err := c.dial(ConnControl, c.s.c.Node)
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
	c.send(Message(MsgLease, binary.BigEndian.AppendUint32(nil, uint32(c.s.c.Lease.Milliseconds()))...))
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
		c.handleMessage(f[0], f[HeadSize:])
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
		c.send(Message(MsgExit, wire.Append(nil, e)...))
	case len(c.exits) < maxQueuedExits:
		c.exits = append(c.exits, Message(MsgExit, wire.Append(nil, e)...))
	}
}

// fence tells whether commands may run: an empty cause says that they may.
func (c *control) fence(cause string) {
	b := Message(MsgServe)
	if cause != "" {
		b = Message(MsgFence, []byte(cause)...)
	}
	c.mu.Lock()
	c.state = b
	c.mu.Unlock()
	c.notify(b)
}

func (c *control) peerDown(node id.Node, cause string) {
	c.notify(Message(MsgNodeDown, append(binary.BigEndian.AppendUint16(nil, uint16(node)), cause...)...))
}

// take acts on a note of rexecd.
func (c *control) handleMessage(k byte, data []byte) {
	places := c.s.c.Places
	pid := func() (id.PID, bool) { return id.PID(binary.BigEndian.Uint32(data)), data[4] == 1 }
	var a CallerQuery
	var d CommitQuery
	switch {
	case k == MsgReset:
		places.ForgetGuests()
	case k == MsgPlaceholder && len(data) == 5:
		places.SetStandIn(pid())
	case k == MsgPlaced && len(data) == 5:
		places.SetHere(pid())
	case k == MsgRestartSpawn && c.s.c.RestartSpawn != nil:
		if err := c.s.c.RestartSpawn(); err != nil {
			c.s.log.Warn("spawn role", "op", "restart", "err", err)
		}
	case k == MsgCallerQuery && wire.Decode(data, &a):
		c.startQuery(func() { c.queryCaller(a) })
	case k == MsgCommitQuery && wire.Decode(data, &d):
		c.startQuery(func() {
			if WasAborted(c.s.ctx, c.s.c.Peers, d) {
				c.notify(Message(MsgCallerGone, d.Session.Token[:]...))
			}
		})
	case k == MsgOpenTunnel && len(data) == 2:
		owner := id.Node(binary.BigEndian.Uint16(data))
		c.wg.Go(func() { c.tunnel(owner) })
	case k == MsgOpenPages && len(data) == 2:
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

func Flag(is bool) byte {
	if is {
		return 1
	}
	return 0
}

// openDaemon connects to rexecd for a command of a node. It waits for a role that is
// being started.
func (c *control) openDaemon(from id.Node) (net.Conn, error) {
	end := time.Now().Add(OpenTimeout)
	for {
		conn, err := c.dial(ConnCommand, from)
		if err == nil || time.Now().After(end) || c.s.closing() {
			return conn, err
		}
		_ = retry.Pause(c.s.ctx, controlPause)
	}
}
