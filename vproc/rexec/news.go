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
const maxNews = 1 << 20

// news is what the daemon tells the node role, and who that is.
type news struct {
	mu       sync.Mutex
	conn     net.Conn      // of the node role; nil: there is none
	queue    []byte        // what is not written yet
	more     chan struct{} // of capacity 1: there is something in it
	standIns map[int32]bool
	placed   map[int32]bool
	away     *time.Timer // ends the commands, if no node role comes; nil: none has come yet
	lease    time.Duration
}

func newNews() *news {
	return &news{more: make(chan struct{}, 1), standIns: map[int32]bool{}, placed: map[int32]bool{}}
}

func (n *news) close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.away != nil {
		n.away.Stop()
	}
	if n.conn != nil {
		_ = n.conn.Close()
	}
}

// put queues a note; mu is held.
func (n *news) put(b []byte) {
	if n.conn == nil {
		return
	}
	if len(n.queue)+len(b) > maxNews {
		_ = n.conn.Close() // it connects again
		return
	}
	n.queue = append(n.queue, b...)
	wake(n.more)
}

// tell tells the node role something. It does not block.
func (d *news) tell(b []byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.put(b)
}

// TellStandIn tells that a process is a stand-in, or is none any more. It does not block.
func (d *news) TellStandIn(pid int32, is bool) { d.tellOf(noteStandIn, d.standIns, pid, is) }

func (d *news) tellPlaced(pid int32, is bool) { d.tellOf(notePlaced, d.placed, pid, is) }

func (d *news) tellOf(k byte, known map[int32]bool, pid int32, is bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if known[pid] == is {
		return
	}
	if is {
		known[pid] = true
	} else {
		delete(known, pid)
	}
	d.put(pidNote(k, pid, is))
}

func pidNote(k byte, pid int32, is bool) []byte {
	return note(k, append(binary.BigEndian.AppendUint32(nil, uint32(pid)), flag(is))...)
}

// serveControl is the conversation with the node role, until one of the two ends.
func (d *Daemon) serveControl(node id.Node, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	if node != d.c.Node {
		d.log.Info("this machine has become another node; starting anew", "op", "rexecd", "node", node)
		d.cancel()
		return
	}
	d.nodeLink.serve(d.daemonEnv, conn, d.take, func() { d.Fence("the node daemon is away") })
}

// serve passes the messages from conn to handle until conn ends. It calls expired if the node daemon then stays
// disconnected for the duration of a lease.
func (n *news) serve(env *daemonEnv, conn net.Conn, handle func(kind byte, data []byte), expired func()) {
	n.mu.Lock()
	if n.conn != nil {
		_ = n.conn.Close() // of a daemon that was killed
	}
	n.conn, n.queue = conn, nil
	if n.away != nil {
		n.away.Stop()
	}
	n.put(note(noteAll))
	for pid := range n.standIns {
		n.put(pidNote(noteStandIn, pid, true))
	}
	for pid := range n.placed {
		n.put(pidNote(notePlaced, pid, true))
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
		handle(f[0], f[headSize:])
	}
	close(over)
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.conn != conn {
		return // there is another one already
	}
	n.conn = nil
	if n.lease > 0 && !env.ending() {
		n.away = time.AfterFunc(n.lease, expired)
	}
}

func (n *news) setLease(lease time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lease = lease
}

// write writes the queue to conn until over is closed.
func (n *news) write(conn net.Conn, over <-chan struct{}) {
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
		_ = conn.SetWriteDeadline(time.Now().Add(noteTime))
		if _, err := conn.Write(b); err != nil {
			_ = conn.Close()
			return
		}
	}
}

// take acts on a note of the node role.
func (d *Daemon) take(k byte, data []byte) {
	var ended proc.Exit
	switch {
	case k == noteExit && wire.Decode(data, &ended):
		d.procs.Exited(ended)
	case k == noteDown && len(data) >= 2:
		node := id.Node(binary.BigEndian.Uint16(data))
		d.migrations.NodeDown(node)
		d.failAll(lost(errno.Unavailable, node, "left the cluster: %s", data[2:]),
			func(peer id.Node) bool { return peer == node })
	case k == noteFence:
		d.Fence(string(data))
	case k == noteServe:
		d.unfence()
	case k == noteLease && len(data) == 4:
		d.nodeLink.setLease(time.Duration(binary.BigEndian.Uint32(data)) * time.Millisecond)
	case k == noteGone && len(data) == tokenSize:
		d.sessions.callerGone([tokenSize]byte(data))
	}
}

// Fence ends every command that runs for another node; what is asked for later is refused,
// with cause, until the node role says otherwise.
func (d *Daemon) Fence(cause string) {
	d.fence(cause)
	d.procs.killGuests()
	d.failAll(lost(errno.Fenced, d.c.Node, "lost contact with the cluster: %s", cause),
		func(peer id.Node) bool { return peer != 0 })
}

// killGuests kills what runs for other nodes.
func (d *processTable) killGuests() {
	err := d.c.Guests.Kill()
	if err == nil {
		return
	}
	d.log.Error("fence", "op", "cgroup.kill", "err", err)
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, p := range d.running {
		if p.guest {
			p.kill()
		}
	}
}
