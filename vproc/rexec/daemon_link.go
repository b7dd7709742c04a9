package rexec

import (
	"net"
	"sync"
	"time"

	"ssi/internal/resume"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
)

// maxNews is how many bytes of notes wait for a node role that does not read; then it is
// told all anew.
const maxQueuedBytes = 1 << 20

// news is what the daemon tells the node role, and who that is.
type nodeLink struct {
	mu           sync.Mutex
	conn         net.Conn      // of the node role; nil: there is none
	queue        []byte        // what is not written yet
	more         chan struct{} // of capacity 1: there is something in it
	placeholders map[int32]bool
	placed       map[int32]bool
	leaseTimer   *time.Timer // ends the commands, if no node role comes; nil: none has come yet
	lease        time.Duration
}

func newNodeLink() *nodeLink {
	return &nodeLink{more: make(chan struct{}, 1), placeholders: map[int32]bool{}, placed: map[int32]bool{}}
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

// put queues a note; mu is held.
func (n *nodeLink) put(b []byte) {
	if n.conn == nil {
		return
	}
	if len(n.queue)+len(b) > maxQueuedBytes {
		_ = n.conn.Close() // it connects again
		return
	}
	n.queue = append(n.queue, b...)
	poll.Wake(n.more)
}

// tell tells the node role something. It does not block.
func (n *nodeLink) send(b []byte) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.put(b)
}

// TellStandIn tells that a process is a stand-in, or is none any more. It does not block.
func (n *nodeLink) setPlaceholder(pid int32, is bool) {
	n.update(protocol.MsgPlaceholder, n.placeholders, pid, is)
}

func (n *nodeLink) setPlaced(pid int32, is bool) { n.update(protocol.MsgPlaced, n.placed, pid, is) }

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
		_ = n.conn.Close() // of a daemon that was killed
	}
	n.conn, n.queue = conn, nil
	if n.leaseTimer != nil {
		n.leaseTimer.Stop()
	}
	n.put(protocol.Message(protocol.MsgReset))
	for pid := range n.placeholders {
		n.put(protocol.PIDMessage(protocol.MsgPlaceholder, pid, true))
	}
	for pid := range n.placed {
		n.put(protocol.PIDMessage(protocol.MsgPlaced, pid, true))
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
		return // there is another one already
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
		b := n.queue
		n.queue = nil
		mine := n.conn == conn
		n.mu.Unlock()
		if !mine {
			return
		}
		_ = conn.SetWriteDeadline(time.Now().Add(controlTimeout))
		if _, err := conn.Write(b); err != nil {
			_ = conn.Close()
			return
		}
	}
}
