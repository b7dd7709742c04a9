package client

import (
	"maps"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/token"
	"ssi/internal/fuse"
)

const (
	// writeBackTime is how long the kernel keeps what is written to a twin.
	writeBackTime = time.Second
	// For the lock of a file that is revoked, passTime is waited while others may use it, and lockTime after that.
	passTime, lockTime = 100 * time.Millisecond, time.Second
	// noXattr is the name of none. A chown(2) that changes nothing would take the capabilities of the file.
	noXattr = "trusted.cfs.none"
)

// twin is a file in the second mount.
//
// The kernel asks for its attributes before each read(2) and write(2), unless it believes them: that is the gate.
// It is open only under a token, and only while the kernel has the right size (twinsize.go). Page faults need a Read,
// as in the first mount.
type twin struct {
	id      uint64
	size    uint64 // that the kernel has, once all is written back; or unknownSize
	open    bool   // the gate, perhaps
	fitted  bool   // the kernel's size is that of the file, or more by what is still to be written back
	fitting bool
	broken  bool              // an open file of it is
	due     int               // so many times it is still to be written back
	opening map[uint32]uint64 // by their threads, the open files of the first mount that are about to open it

	// While the client waits for locks of the kernel, their holders go on under a token that is revoked.
	lenient int
	passes  bool          // so do those at the gate
	locked  chan struct{} // is closed when the lock of the first mount's inode was had; nil if nobody waits for it
}

func newTwin(id, size uint64) *twin { return &twin{id: id, size: size, opening: map[uint32]uint64{}} }

// lets reports whether a request of a node goes on during a revoke.
func (n *node) lets(atGate bool) bool {
	return n.twin != nil && n.twin.lenient > 0 && (!atGate || n.twin.passes)
}

// tolerate lets requests go on until done is called.
func (n *node) tolerate() (done func()) {
	t := n.twin
	t.lenient++
	if n.revoking {
		n.admit(0, func(w *waiter) bool { return w.mode > n.token || !n.lets(w.atGate) })
	}
	return func() { t.lenient-- }
}

// dropTwin has the kernel forget one, with its pages.
func (c *Client) dropTwin(t *twin) {
	delete(c.second.nodes, t.id)
	c.start(func() {
		c.outside(func() { _ = c.second.conn.InvalidateEntry(fuse.Root, strconv.FormatUint(t.id, 10)) })
	})
}

// twins are the nodes that have one.
func (c *Client) twins() []*node {
	if c.second == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Collect(maps.Values(c.second.nodes)), func(n *node) bool { return n.twin == nil })
}

// writeBack has the kernel write the dirty pages of a twin, and closes the gate unless that is to be open. It lets go
// of Client.mu. Setting the times does both, under the lock that write(2) takes (fuse_do_setattr in fs/fuse/dir.c).
func (c *Client) writeBack(t *twin) {
	c.outside(func() {
		for range 3 { // an error of earlier pages, which lateErrors has, ends it too soon
			if unix.UtimesNano(c.second.path(t), make([]unix.Timespec, 2)) == nil {
				return
			}
		}
	})
}

// writeBack makes sure that the client has all that was written to a file, before the request looks at it.
func (q *request) writeBack(n *node) unix.Errno {
	t := n.twin
	if t == nil || n.writers == 0 || n.token != token.Write {
		return 0
	}
	done := make(chan struct{})
	q.start(func() {
		q.Client.writeBack(t)
		close(done)
	})
	return q.wait(done)
}

// writeBackAll begins writeBack for all twins.
func (c *Client) writeBackAll() <-chan struct{} {
	done := make(chan struct{})
	c.start(func() {
		for _, n := range c.twins() {
			if n.twin != nil {
				c.writeBack(n.twin)
			}
		}
		close(done)
	})
	return done
}

// writeThroughAll is called when the disk is nearly full: what the kernel has comes while there is still room.
func (c *Client) writeThroughAll() {
	for _, n := range c.twins() {
		c.recheck(n)
	}
	c.writeBackAll()
}

// writeBackLater is called when the gate opens. The second time is for a write(2) that had just passed it.
func (c *Client) writeBackLater(n *node) {
	t := n.twin
	waits := t.due > 0
	if t.due = 2; waits {
		return
	}
	c.start(func() {
		for t.due > 0 && !c.over() {
			c.sleep(nil, time.After(writeBackTime))
			if t.due--; n.twin != t {
				return
			}
			t.open = false
			c.writeBack(t)
		}
	})
}

// recheck makes the next write(2) of a twin come to the gate. That needs no lock of the kernel.
func (c *Client) recheck(n *node) {
	if n.twin != nil {
		_ = c.second.conn.Invalidate(n.twin.id, false) // fails only when the mount is gone
	}
}

// stopWrites closes the gate of a twin, and waits for the write(2) that may have passed it. That has the lock of the
// inode in the first mount, which a removexattr(2) of the client therefore waits for (see isLocking).
//
// Others may keep that lock for ever: a splice(2) from an empty pipe, an unlink(2) that waits for the node which wants
// this file. After lockTime with the gate closed, the holder is taken for one of these.
func (c *Client) stopWrites(n *node) {
	t := n.twin
	defer n.tolerate()()
	t.open = false
	c.writeBack(t)
	if n.writers == 0 || n.token != token.Write || n.twin != t {
		return
	}
	if t.locked == nil {
		t.locked = make(chan struct{})
		locked := t.locked
		c.start(func() {
			c.look(n, func(fd int) { _ = unix.Removexattr("/proc/self/fd/"+strconv.Itoa(fd), noXattr) })
			if t.locked == locked { // the kernel has no such inode any more
				t.hasLock()
			}
		})
	}
	locked := t.locked
	t.passes = true
	defer n.tolerate()()
	if !c.sleep(locked, time.After(passTime)) {
		t.passes = false
		c.sleep(locked, time.After(lockTime))
		c.writeBack(t)
	}
}

// isLocking reports whether a Removexattr is that of stopWrites, and notes that it has the lock.
func (q *request) isLocking(n *node) bool {
	if t := n.twin; q.own[q.PID] && t != nil && t.locked != nil {
		t.hasLock()
	}
	return q.own[q.PID]
}

func (t *twin) hasLock() {
	close(t.locked)
	t.locked, t.passes = nil, false
}
