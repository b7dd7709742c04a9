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
	writeBackDelay = time.Second
	// passTime is how long a revoke waits for the inode lock while the gate lets its holders pass.
	inodeLockTimeout = 100 * time.Millisecond
	// overtakeTime is how long a revoke waits for a write(2) that it may overtake.
	overtakeDelay = time.Second
)

// twin is a file in the second mount.
//
// The kernel asks for its attributes before each read(2) and write(2), unless it believes them: that is the gate.
// It is open only under a token, and only while the kernel has the right size (twinsize.go). Page faults need a Read,
// as in the first mount.
type writeBackInode struct {
	id          uint64
	size        uint64 // that the kernel has, once all is written back; or unknownSize
	barrierOpen bool   // the gate, perhaps
	sizeSynced  bool   // the kernel's size is that of the file, or more by what is still to be written back
	resizing    bool
	locksLost   bool              // an open file of it is
	flushesDue  int               // so many times it is still to be written back
	opening     map[uint32]uint64 // by their threads, the open files of the first mount that are about to open it

	buffered  bool   // a write(2) may end in the page cache, without a request
	bypass    bool   // the gate lets requests pass during a revoke
	admitted  uint64 // counts the requests that have passed the gate
	overtaken int    // revokes that have overtaken a write(2) which still runs
}

func newWBInode(id, size uint64) *writeBackInode {
	return &writeBackInode{id: id, size: size, buffered: true, opening: map[uint32]uint64{}}
}

// dropTwin has the kernel forget one, with its pages.
func (c *Client) dropWBInode(wb *writeBackInode) {
	delete(c.wbMount.inodes, wb.id)
	c.goLocked(func() {
		c.unlocked(func() { _ = c.wbMount.conn.InvalidateEntry(fuse.Root, strconv.FormatUint(wb.id, 10)) })
	})
}

// twins are the nodes that have one.
func (c *Client) inodesWithWB() []*inode {
	if c.wbMount == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Collect(maps.Values(c.wbMount.inodes)), func(n *inode) bool { return n.wb == nil })
}

// writeBack has the kernel write the dirty pages of a twin, and closes the gate unless that is to be open. It lets go
// of Client.mu. Setting the times does both, under the lock that write(2) takes (fuse_do_setattr in fs/fuse/dir.c).
func (c *Client) writeBack(wb *writeBackInode) {
	c.unlocked(func() {
		for range 3 { // an error of earlier pages, which lateErrors has, ends it too soon
			if unix.UtimesNano(c.wbMount.path(wb), make([]unix.Timespec, 2)) == nil {
				return
			}
		}
	})
}

// writeBack makes sure that the client has all that was written to a file, before the request looks at it.
func (q *request) writeBack(n *inode) unix.Errno {
	wb := n.wb
	if wb == nil || n.writers == 0 || n.token != token.Write {
		return 0
	}
	done := make(chan struct{})
	q.goLocked(func() {
		q.Client.writeBack(wb)
		close(done)
	})
	return q.wait(done)
}

// writeBackAll begins writeBack for all twins.
func (c *Client) writeBackAll() <-chan struct{} {
	done := make(chan struct{})
	c.goLocked(func() {
		for _, n := range c.inodesWithWB() {
			if n.wb != nil {
				c.writeBack(n.wb)
			}
		}
		close(done)
	})
	return done
}

// writeThroughAll is called when the disk is nearly full: what the kernel has comes while there is still room.
func (c *Client) writeThroughAll() {
	for _, n := range c.inodesWithWB() {
		c.invalidateWBAttr(n)
	}
	c.writeBackAll()
}

// writeBackLater is called when the gate opens. The second time is for a write(2) that had just passed it.
func (c *Client) writeBackLater(n *inode) {
	wb := n.wb
	waits := wb.flushesDue > 0
	if wb.flushesDue = 2; waits {
		return
	}
	c.goLocked(func() {
		for wb.flushesDue > 0 && !c.stopped() {
			c.sleep(nil, time.After(writeBackDelay))
			if wb.flushesDue--; n.wb != wb {
				return
			}
			if n.others&rpc.Open != 0 && n.token != token.None { // it is buffered again once they have closed it
				c.startCall(&rpc.Request{Op: rpc.Stat, File: n.handle}, n.noteOthers)
				c.flushSoon()
			}
			wb.barrierOpen = false
			c.writeBack(wb)
		}
	})
}

// recheck makes the next write(2) of a twin come to the gate. That needs no lock of the kernel.
func (c *Client) invalidateWBAttr(n *inode) {
	if n.wb != nil {
		_ = c.wbMount.conn.Invalidate(n.wb.id, false) // fails only when the mount is gone
	}
}

// stopWrites closes the gate of a twin, and waits for the write(2) that may have passed it. That holds the inode lock
// of the first mount.
//
// Others may keep that lock for ever: a splice(2) from an empty pipe, an unlink(2) that waits for the node which wants
// this file. Then a grace period brings each write from the gate to the twin's own lock, which writeBack takes.
func (c *Client) stopWrites(n *inode) {
	wb := n.wb
	defer n.allowBypass()()
	wb.barrierOpen = false
	if !c.writeBackOrOvertake(n, wb) {
		return
	}
	if n.writers > 0 && n.token == token.Write && n.wb == wb {
		wb.bypass = true
		n.wakeBypassing()
		for stopped := c.sleep(c.lockInode(n), time.After(inodeLockTimeout)); !stopped && !c.stopped(); {
			entries := wb.admitted
			wb.bypass = false
			c.unlocked(func() { c.awaitProgress(c.allThreads()) })
			stopped = !c.writeBackOrOvertake(n, wb) || wb.admitted == entries
		}
	}
	wb.buffered = false
}

// writeBackOrOvertake is writeBack for a revoke, and reports whether it has finished. A write(2) that holds it up may
// wait for a page of a file on the node that wants this one. If it writes through, the rest of it takes the token
// again, and the revoke need not wait.
func (c *Client) writeBackOrOvertake(n *inode, wb *writeBackInode) bool {
	done, finished, overtaken := make(chan struct{}), false, 0
	c.goLocked(func() {
		c.writeBack(wb)
		finished, wb.overtaken = true, wb.overtaken-overtaken
		close(done)
	})
	for began := time.Now(); !c.sleep(done, time.After(maxPollTime)) && !finished && !c.stopped(); {
		stalled := len(c.waitingFaults(maxPollTime)) > 0 || time.Since(began) > overtakeDelay
		if stalled && !wb.buffered && n.appenders == 0 {
			overtaken, wb.overtaken = 1, wb.overtaken+1
			c.invalidateWBAttr(n)
			return false
		}
	}
	return true
}
