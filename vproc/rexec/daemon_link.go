package rexec

import (
	"net"
	"sync"
	"time"

	"ssi/internal/id"
	"ssi/internal/resume"
	"ssi/internal/wire"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
)

// maxQueuedBytes limits the messages queued for the node daemon. Beyond it, the connection is reset and the full state
// is resent.
const maxQueuedBytes = 1 << 20

// nodeLink is rexecd's end of the control connection. It keeps the state to resend after a reconnection.
type nodeLink struct {
	mu           sync.Mutex
	conn         net.Conn      // nil while disconnected
	queue        []byte        // unsent messages
	more         chan struct{} // signaled when queue grows; capacity 1
	placeholders map[int32]bool
	placed       map[int32]bool
	arriving     map[int32]bool
	held         map[int32]id.Node // the hosts of this node's adopted processes
	homes        map[id.Node]bool  // the nodes that notifyHome has named
	leaseTimer   *time.Timer       // fences unless the node daemon reconnects; nil before the first disconnection
	lease        time.Duration
	direct       bool // DaemonConfig.Direct is set
}

func newNodeLink(self id.Node) *nodeLink {
	return &nodeLink{more: make(chan struct{}, 1), placeholders: map[int32]bool{}, placed: map[int32]bool{},
		arriving: map[int32]bool{}, held: map[int32]id.Node{}, homes: map[id.Node]bool{self: true}}
}

func (n *nodeLink) close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.leaseTimer != nil {
		n.leaseTimer.Stop()
	}
	if n.conn != nil {
		_ = n.conn.Close()
	}
}

func (n *nodeLink) connected() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.conn != nil
}

// put queues a message and wakes the writer. n.mu must be held.
func (n *nodeLink) put(b []byte) {
	n.enqueue(b)
	poll.Wake(n.more)
}

// enqueue queues a message, which leaves with the next one. n.mu must be held.
func (n *nodeLink) enqueue(b []byte) {
	if n.conn == nil {
		return
	}
	if len(n.queue)+len(b) > maxQueuedBytes {
		_ = n.conn.Close() // the node daemon reconnects
		return
	}
	n.queue = append(n.queue, b...)
}

// send sends a message to the node daemon. It does not block.
func (n *nodeLink) send(b []byte) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.put(b)
}

// setPlaceholder tells the node daemon whether a process is a placeholder. It does not block.
func (n *nodeLink) setPlaceholder(pid int32, is bool) {
	n.update(protocol.MsgPlaceholder, n.placeholders, pid, is)
}

func (n *nodeLink) setPlaced(pid int32, is bool) { n.update(protocol.MsgPlaced, n.placed, pid, is) }

// setPlacedSoon is like setPlaced(pid, true) for a process that is about to be created. The message leaves with the
// one about its placeholder, or at the latest when flush is called.
func (n *nodeLink) setPlacedSoon(pid int32) (flush func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.placed[pid] {
		n.placed[pid] = true
		n.enqueue(protocol.PIDMessage(protocol.MsgPlaced, pid, true))
	}
	return func() { poll.Wake(n.more) }
}

func (n *nodeLink) setArriving(pid int32, is bool) {
	n.update(protocol.MsgArriving, n.arriving, pid, is)
}

// setHeld tells the node daemon which node has adopted a process of this node, or with 0 that none has.
func (n *nodeLink) setHeld(pid int32, host id.Node) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.held[pid] == host {
		return
	}
	if n.held[pid] = host; host == 0 {
		delete(n.held, pid)
	}
	n.put(heldMessage(pid, host))
}

func heldMessage(pid int32, host id.Node) []byte {
	return protocol.Message(protocol.MsgHeld, wire.Append(wire.Append(nil, pid), host)...)
}

// notifyHome makes a node ask for its adopted processes, now and after each reconnection.
func (n *nodeLink) notifyHome(home id.Node) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if home != 0 {
		n.homes[home] = true
		n.put(protocol.Message(protocol.MsgAdoption, wire.Append(nil, home)...))
	}
}

func (n *nodeLink) update(k byte, known map[int32]bool, pid int32, is bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if known[pid] == is {
		return
	}
	if is {
		known[pid] = true
	} else {
		delete(known, pid)
	}
	n.put(protocol.PIDMessage(k, pid, is))
}

// serve passes the messages from conn to handle until conn ends. It calls expired if the node daemon then stays
// disconnected for the duration of a lease.
func (n *nodeLink) serve(env *daemonEnv, conn net.Conn, handle func(kind byte, data []byte), expired func()) {
	n.mu.Lock()
	if n.conn != nil {
		_ = n.conn.Close() // left by a killed node daemon
	}
	n.conn, n.queue = conn, nil
	if n.leaseTimer != nil {
		n.leaseTimer.Stop()
	}
	n.put(protocol.Message(protocol.MsgReset, protocol.Flag(n.direct)))
	for pid := range n.placeholders {
		n.put(protocol.PIDMessage(protocol.MsgPlaceholder, pid, true))
	}
	for pid := range n.placed {
		n.put(protocol.PIDMessage(protocol.MsgPlaced, pid, true))
	}
	for pid := range n.arriving {
		n.put(protocol.PIDMessage(protocol.MsgArriving, pid, true))
	}
	for pid, host := range n.held {
		n.put(heldMessage(pid, host))
	}
	for home := range n.homes {
		n.put(protocol.Message(protocol.MsgAdoption, wire.Append(nil, home)...))
	}
	n.mu.Unlock()
	over := make(chan struct{})
	env.tasks.Go(func() { n.write(conn, over) })
	in := resume.Reader{R: conn}
	for {
		f, err := in.Next()
		if err != nil {
			break
		}
		handle(f[0], f[protocol.HeadSize:])
	}
	close(over)
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.conn != conn {
		return // a newer connection has replaced conn
	}
	n.conn = nil
	if n.lease > 0 && !env.closing() {
		n.leaseTimer = time.AfterFunc(n.lease, expired)
	}
}

func (n *nodeLink) setLease(lease time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lease = lease
}

// write writes the queue to conn until over is closed.
func (n *nodeLink) write(conn net.Conn, over <-chan struct{}) {
	for {
		select {
		case <-over:
			return
		case <-n.more:
		}
		n.mu.Lock()
		if n.conn != conn {
			n.mu.Unlock()
			poll.Wake(n.more) // the queue belongs to the next connection
			return
		}
		b := n.queue
		n.queue = nil
		if n.mu.Unlock(); len(b) == 0 {
			continue
		}
		_ = conn.SetWriteDeadline(time.Now().Add(controlTimeout))
		if _, err := conn.Write(b); err != nil {
			_ = conn.Close()
			return
		}
	}
}
