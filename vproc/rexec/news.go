package rexec

import (
	"encoding/binary"
	"net"
	"sync"
	"time"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/wire"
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
	Wake(n.more)
}

// tell tells the node role something. It does not block.
func (n *nodeLink) send(b []byte) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.put(b)
}

// TellStandIn tells that a process is a stand-in, or is none any more. It does not block.
func (n *nodeLink) setPlaceholder(pid int32, is bool) {
	n.update(MsgPlaceholder, n.placeholders, pid, is)
}

func (n *nodeLink) setPlaced(pid int32, is bool) { n.update(MsgPlaced, n.placed, pid, is) }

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
	n.put(PIDMessage(k, pid, is))
}

func PIDMessage(k byte, pid int32, is bool) []byte {
	return Message(k, append(binary.BigEndian.AppendUint32(nil, uint32(pid)), Flag(is))...)
}

// serveControl is the conversation with the node role, until one of the two ends.
func (d *Daemon) serveControl(node id.Node, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	if node != d.c.Node {
		d.log.Info("this machine has become another node; starting anew", "op", "rexecd", "node", node)
		d.cancel()
		return
	}
	d.nodeLink.serve(d.daemonEnv, conn, d.handleMessage, func() { d.Fence("the node daemon is away") })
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
	n.put(Message(MsgReset))
	for pid := range n.placeholders {
		n.put(PIDMessage(MsgPlaceholder, pid, true))
	}
	for pid := range n.placed {
		n.put(PIDMessage(MsgPlaced, pid, true))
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
		handle(f[0], f[HeadSize:])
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

// take acts on a note of the node role.
func (d *Daemon) handleMessage(k byte, data []byte) {
	var ended proc.Exit
	switch {
	case k == MsgExit && wire.Decode(data, &ended):
		d.procs.report(ended)
	case k == MsgNodeDown && len(data) >= 2:
		node := id.Node(binary.BigEndian.Uint16(data))
		d.migrations.NodeDown(node)
		d.failAll(Failf(errno.Unavailable, node, "left the cluster: %s", data[2:]),
			func(peer id.Node) bool { return peer == node })
	case k == MsgFence:
		d.Fence(string(data))
	case k == MsgServe:
		d.unfence()
	case k == MsgLease && len(data) == 4:
		d.nodeLink.setLease(time.Duration(binary.BigEndian.Uint32(data)) * time.Millisecond)
	case k == MsgCallerGone && len(data) == TokenSize:
		d.sessions.callerGone([TokenSize]byte(data))
	}
}

// Fence ends every command that runs for another node; what is asked for later is refused,
// with cause, until the node role says otherwise.
func (d *Daemon) Fence(cause string) {
	d.fence(cause)
	d.procs.killGuests()
	d.failAll(Failf(errno.Fenced, d.c.Node, "lost contact with the cluster: %s", cause),
		func(peer id.Node) bool { return peer != 0 })
}

// killGuests kills what runs for other nodes.
func (pt *processTable) killGuests() {
	err := pt.c.Guests.Kill()
	if err == nil {
		return
	}
	pt.log.Error("fence", "op", "cgroup.kill", "err", err)
	pt.mu.Lock()
	defer pt.mu.Unlock()
	for _, p := range pt.running {
		if p.guest {
			p.kill()
		}
	}
}
