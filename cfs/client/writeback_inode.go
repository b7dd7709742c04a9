package client

import (
	"maps"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

const (
	// writeBackTime is how long the kernel keeps what is written to a twin.
	writeBackTime = time.Second
	// passTime is how long a revoke waits for the inode lock while the gate lets its holders pass.
	passTime = 100 * time.Millisecond
	// overtakeTime is how long a revoke waits for a write(2) that it may overtake.
	overtakeTime = time.Second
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

	buffered  bool   // a write(2) may end in the page cache, without a request
	passes    bool   // the gate lets requests pass during a revoke
	entries   uint64 // counts the requests that have passed the gate
	overtaken int    // revokes that have overtaken a write(2) which still runs
}

func newTwin(id, size uint64) *twin {
	return &twin{id: id, size: size, buffered: true, opening: map[uint32]uint64{}}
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
			if n.others&rpc.Open != 0 && n.token != token.None { // it is buffered again once they have closed it
				c.begin(&rpc.Request{Op: rpc.Stat, File: n.handle}, n.noteOthers)
				c.flushSoon()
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

// stopWrites closes the gate of a twin, and waits for the write(2) that may have passed it. That holds the inode lock
// of the first mount.
//
// Others may keep that lock for ever: a splice(2) from an empty pipe, an unlink(2) that waits for the node which wants
// this file. Then a grace period brings each write from the gate to the twin's own lock, which writeBack takes.
func (c *Client) stopWrites(n *node) {
	t := n.twin
	defer n.tolerate()()
	t.open = false
	if !c.writeBackOrOvertake(n, t) {
		return
	}
	if n.writers > 0 && n.token == token.Write && n.twin == t {
		t.passes = true
		n.admitTolerated()
		for stopped := c.sleep(c.lockInode(n), time.After(passTime)); !stopped && !c.over(); {
			entries := t.entries
			t.passes = false
			c.outside(func() { c.awaitProgress(c.allThreads()) })
			stopped = !c.writeBackOrOvertake(n, t) || t.entries == entries
		}
	}
	t.buffered = false
}

// writeBackOrOvertake is writeBack for a revoke, and reports whether it has finished. A write(2) that holds it up may
// wait for a page of a file on the node that wants this one. If it writes through, the rest of it takes the token
// again, and the revoke need not wait.
func (c *Client) writeBackOrOvertake(n *node, t *twin) bool {
	done, finished, overtaken := make(chan struct{}), false, 0
	c.start(func() {
		c.writeBack(t)
		finished, t.overtaken = true, t.overtaken-overtaken
		close(done)
	})
	for began := time.Now(); !c.sleep(done, time.After(maxPollTime)) && !finished && !c.over(); {
		stalled := len(c.waitingFaults(maxPollTime)) > 0 || time.Since(began) > overtakeTime
		if stalled && !t.buffered && n.appenders == 0 {
			overtaken, t.overtaken = 1, t.overtaken+1
			c.recheck(n)
			return false
		}
	}
	return true
}
