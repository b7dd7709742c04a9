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
	forControl   = 'C' // the node role's number follows (2 bytes), then notes both ways
	forCommand   = 'R' // the number of the caller's node (2 bytes), then what opens a command
	forArrival   = 'M' // the same, then a stream of kind Moves
	forOrder     = 'O' // the number of a target, then an order to move a process there: see order.go
	forShrinking = 'S' // two bytes, then a shrinking
	forGuests    = 'G' // the number of a node, then its stream of kind Packets
	forOwner     = 'W' // the number of a node, then the stream of kind Packets that noteTunnel has asked for
	forLoan      = 'L' // the number of a node, then its stream of kind Pages
	forPull      = 'P' // the number of a node, then the stream of kind Pages that notePages has asked for

	forErrand = usock.ForErrand // from the role iod
)

// A note is what the roles node and rexecd tell each other: frames of package resume.
const (
	noteExit    = iota + 1 // to rexecd: a process ended, stopped or went on: a proc.Exit
	noteDown               // to rexecd: a node (2 bytes) left the membership, why
	noteFence              // to rexecd: the commands of other nodes end, why
	noteServe              // to rexecd: commands may run
	noteLease              // to rexecd: milliseconds (4 bytes) for which they may without a node role
	noteGone               // to rexecd: the caller who is asked for (16 bytes) has ended
	noteAll                // to node: all stand-ins and placed processes follow
	noteStandIn            // to node: a process (4 bytes) is a stand-in or not (1 byte)
	notePlaced             // to node: a process (4 bytes) lives here for its surrogate or not (1 byte)
	noteRespawn            // to node: the role spawn hangs
	noteAsk                // to node: has a caller ended? See bond
	noteDoubt              // to node: has a process that waits here stayed where it was? A doubt
	noteTunnel             // to node: a stream of kind Packets is wanted, to a node (2 bytes)
	notePages              // to node: the same of kind Pages
)

// note makes a frame.
func note(k byte, data ...byte) []byte {
	b := make([]byte, headSize, headSize+len(data))
	resume.PutHead(b, k, len(data))
	return append(b, data...)
}

const (
	// controlPause is how long the node role waits before it connects to rexecd again.
	controlPause = 50 * time.Millisecond
	// maxHeld is how many exits are held for a rexecd that is not connected.
	maxHeld = 4096
	// noteTime is how long rexecd may take to read a note.
	noteTime = 5 * time.Second
	// maxAsks is how many callers are asked for at once; the others are asked for later.
	maxAsks = 8
)

// control is the node role's connection to rexecd. It is made anew when it ends.
type control struct {
	s    *Server
	path string
	asks chan struct{} // holds one for each question that is under way
	wg   sync.WaitGroup

	mu    sync.Mutex
	conn  net.Conn // nil: not connected
	held  [][]byte // exits
	state []byte   // the last noteFence or noteServe

	tunnels map[id.Node]bool // that are being made, or there
}

func newControl(s *Server) *control {
	c := &control{s: s, path: filepath.Join(s.c.RunDir, socketName), asks: make(chan struct{}, maxAsks),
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
	for !c.s.ending() {
		conn, err := c.dial(forControl, c.s.c.Node)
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
	c.send(note(noteLease, binary.BigEndian.AppendUint32(nil, uint32(c.s.c.Lease.Milliseconds()))...))
	if c.state != nil {
		c.send(c.state)
	}
	for _, b := range c.held {
		c.send(b)
	}
	c.held = nil
	c.mu.Unlock()
	in := resume.Reader{R: conn}
	for !c.s.ending() {
		f, err := in.Next()
		if err != nil {
			break
		}
		c.take(f[0], f[headSize:])
	}
	c.mu.Lock()
	c.conn = nil
	c.mu.Unlock()
}

// send writes a note; mu is held. One that is not read ends the connection.
func (c *control) send(b []byte) {
	_ = c.conn.SetWriteDeadline(time.Now().Add(noteTime))
	if _, err := c.conn.Write(b); err != nil {
		_ = c.conn.Close()
	}
}

func (c *control) connected() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.conn != nil
}

func (c *control) tell(b []byte) {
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
		c.send(note(noteExit, wire.Append(nil, e)...))
	case len(c.held) < maxHeld:
		c.held = append(c.held, note(noteExit, wire.Append(nil, e)...))
	}
}

// fence tells whether commands may run: an empty cause says that they may.
func (c *control) fence(cause string) {
	b := note(noteServe)
	if cause != "" {
		b = note(noteFence, []byte(cause)...)
	}
	c.mu.Lock()
	c.state = b
	c.mu.Unlock()
	c.tell(b)
}

func (c *control) peerDown(node id.Node, cause string) {
	c.tell(note(noteDown, append(binary.BigEndian.AppendUint16(nil, uint16(node)), cause...)...))
}

// take acts on a note of rexecd.
func (c *control) take(k byte, data []byte) {
	places := c.s.c.Places
	pid := func() (id.PID, bool) { return id.PID(binary.BigEndian.Uint32(data)), data[4] == 1 }
	var a ask
	var d doubt
	switch {
	case k == noteAll:
		places.ForgetGuests()
	case k == noteStandIn && len(data) == 5:
		places.SetStandIn(pid())
	case k == notePlaced && len(data) == 5:
		places.SetHere(pid())
	case k == noteRespawn && c.s.c.RestartSpawn != nil:
		if err := c.s.c.RestartSpawn(); err != nil {
			c.s.log.Warn("spawn role", "op", "restart", "err", err)
		}
	case k == noteAsk && wire.Decode(data, &a):
		c.inquire(func() { c.ask(a) })
	case k == noteDoubt && wire.Decode(data, &d):
		c.inquire(func() {
			if wasAborted(c.s.ctx, c.s.c.Peers, d) {
				c.tell(note(noteGone, d.Bond.Token[:]...))
			}
		})
	case k == noteTunnel && len(data) == 2:
		owner := id.Node(binary.BigEndian.Uint16(data))
		c.wg.Go(func() { c.tunnel(owner) })
	case k == notePages && len(data) == 2:
		origin := id.Node(binary.BigEndian.Uint16(data))
		c.wg.Go(func() { c.pull(origin) })
	}
}

// inquire asks a question of rexecd beside all else, if there is room for it.
func (c *control) inquire(ask func()) {
	select {
	case c.asks <- struct{}{}:
		c.wg.Go(func() {
			ask()
			<-c.asks
		})
	default:
	}
}

func flag(is bool) byte {
	if is {
		return 1
	}
	return 0
}

// openDaemon connects to rexecd for a command of a node. It waits for a role that is
// being started.
func (c *control) openDaemon(from id.Node) (net.Conn, error) {
	end := time.Now().Add(openTime)
	for {
		conn, err := c.dial(forCommand, from)
		if err == nil || time.Now().After(end) || c.s.ending() {
			return conn, err
		}
		_ = retry.Pause(c.s.ctx, controlPause)
	}
}
