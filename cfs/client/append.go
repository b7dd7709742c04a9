package client

import (
	"maps"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/token"
	"ssi/internal/fuse"
)

const (
	// maxSegments is the number of pages or buffers at which the kernel splits a write. So a Write of fewer bytes is
	// the last of its system call.
	maxSegments = 256
	// noXattr is an attribute that no file has. Removing it takes the inode lock and changes nothing.
	noXattr = "trusted.cfs.none"
	// deadlockTime is how long a revoke and a page fault within a write(2) both wait before the fault fails.
	deadlockTime = 10 * time.Second
)

// callState keeps the token of a file until a system call has ended: a write that the kernel has split, or a change
// of attributes whose answer will overwrite the kernel's size. The call holds the inode lock throughout.
type callState struct {
	inCall     bool   // such a call may still be running
	lastCaller uint32 // its thread; 0 if unknown
	finishing  bool   // a revoke waits for it
	// locked is closed when the client's thread has had the inode lock; nil if that thread does not run.
	locked chan struct{}
}

// noteCaller concludes from a request that the last caller's system call has ended: the request comes from the same
// thread, or from the next holder of the inode lock.
func (q *request) noteCaller(n *node) {
	sameThread, ended := q.PID == n.lastCaller, false
	if q.Op == fuse.Write && q.IO().How&fuse.WriteCache == 0 {
		n.wrongSize, n.lateSize = 0, 0 // the next piece or the next call
	}
	switch {
	case q.PID == 0:
		return
	case q.Op == fuse.Write:
		ended = !sameThread && n.lastCaller != 0 || n.token != token.Write || n.truncated
	case q.Op == fuse.Flush, q.Op == fuse.Getattr, q.Op == fuse.Fsync:
		ended = sameThread
	default:
		ended = q.Op == fuse.Setattr || q.Op == fuse.Fallocate || q.Op == fuse.Setxattr || q.Op == fuse.Removexattr
	}
	if ended {
		n.wrongSize, n.lateSize = 0, 0
		n.inCall, n.extending = false, false
	}
	if ended && n.truncated && !n.resizing {
		n.truncated, n.sizeStale, n.overshot = false, false, false
	}
}

// appends reports whether a Write belongs at the end of a held file. The request lacks the flags of pwritev2(2)
// (fuse_write_flags in fs/fuse/file.c), so they are read from the thread if they could matter. It releases Client.mu.
func (q *request) appends(n *node, in *fuse.IO) bool {
	const pwritev2On32Bits = "379"
	byOpen := in.Flags&unix.O_APPEND != 0
	if in.Offset == n.attr.Size || !byOpen && !n.endMoved {
		return byOpen
	}
	var flags uint64
	q.detach()
	q.outside(func() {
		call := strings.Fields(q.systemCall(q.PID))
		if len(call) > 6 && (call[0] == strconv.Itoa(unix.SYS_PWRITEV2) || call[0] == pwritev2On32Bits) {
			flags, _ = strconv.ParseUint(call[6], 0, 64)
		}
	})
	return flags&unix.RWF_APPEND != 0 || byOpen && flags&unix.RWF_NOAPPEND == 0
}

// lockInode has a thread take the inode lock of the first mount once, and returns node.locked.
func (c *Client) lockInode(n *node) <-chan struct{} {
	if n.locked == nil {
		locked := make(chan struct{})
		n.locked = locked
		c.start(func() {
			c.look(n, func(fd int) { _ = unix.Removexattr("/proc/self/fd/"+strconv.Itoa(fd), noXattr) })
			if n.locked == locked { // the kernel no longer has the inode
				n.gotLock()
			}
		})
	}
	return n.locked
}

// isLocking reports whether a Removexattr comes from lockInode.
func (q *request) isLocking(n *node) bool {
	if q.own[q.PID] && n.locked != nil {
		n.gotLock()
	}
	return q.own[q.PID]
}

func (n *node) gotLock() {
	close(n.locked)
	n.wrongSize, n.lateSize = 0, 0
	n.locked, n.inCall, n.extending, n.finishing = nil, false, false, false
	if n.twin != nil {
		n.twin.passes = false
	}
}

// finishCall delays a revoke until the system call has ended. The inode lock alone cannot show that: its next holder
// may be an unlink(2) that waits for the node which wants the token.
func (c *Client) finishCall(n *node) {
	for pause := time.Millisecond; n.inCall && !c.over(); pause = min(2*pause, killTime) {
		n.finishing = true
		n.admitTolerated()
		if edits := n.edits; !c.sleep(c.lockInode(n), time.After(pause)) && c.callEnded(n) && n.edits == edits {
			n.inCall = false
		}
	}
	n.finishing = false
}

// callEnded reports whether the last caller was seen outside of its call. It releases Client.mu.
func (c *Client) callEnded(n *node) bool {
	tid, left := n.lastCaller, true
	for q := range c.waiting {
		// An overwrite whose source is on another node is overtaken, because that node may be waiting for this file.
		elsewhere := q.Node != n.id && q.Op != fuse.Release && (q.Op != fuse.Read || !n.extending && q.awaited != nil)
		if q.PID == tid && tid != 0 && elsewhere || q.locksByName(n) {
			return true
		}
	}
	c.outside(func() {
		if tid != 0 && c.stacksUsable.Load() {
			left = c.outsideOfChange(tid)
		} else { // a call that continues sends its next request without sleeping
			c.awaitProgress(c.allThreads())
		}
	})
	c.drain(n)
	return left && n.pins == 0
}

// locksByName reports whether the caller of a request holds the inode lock of a file whose names it changes.
func (q *request) locksByName(n *node) bool {
	leadsThere := func(dir uint64, name string) bool {
		d := q.nodes[dir]
		return d != nil && d.dir != nil && !d.dir.closed() && d.dir.names[name] == dentry{n.handle, true}
	}
	switch q.Op {
	case fuse.Link:
		return q.NodeIn().Node == n.id
	case fuse.Rename, fuse.Rename2:
		return leadsThere(q.Node, q.Name) || leadsThere(q.NodeIn().Node, q.Name2)
	}
	return q.Op == fuse.Unlink && leadsThere(q.Node, q.Name)
}

// outsideOfChange reports whether a thread is not changing a file under its inode lock.
func (c *Client) outsideOfChange(tid uint32) bool {
	before := c.threadState(tid)
	if before.runnable {
		c.awaitProgress([]uint32{tid})
	}
	stack, err := c.readStack(tid)
	switch after := c.threadState(tid); {
	case err != nil: // it has ended
		return true
	case after.runnable != before.runnable:
		return false
	case len(stack) == 0: // it is a zombie, or has computed for a tick without a request
		return !after.runnable || after != before
	}
	return !stack.has(fuseSymbols) || !stack.has("write", "setattr", "fallocate") || stack.has("down_write")
}

// waitingFaults returns the reads into the page cache that have waited for a token for some time.
func (c *Client) waitingFaults(atLeast time.Duration) map[*request]*node {
	faults := map[*request]*node{}
	for q := range c.waiting {
		if q.Op == fuse.Read && q.IO().How&fuse.ReadOwner == 0 && time.Since(q.since) >= atLeast &&
			q.awaited != nil && q.awaited.asking {
			faults[q] = q.awaited
		}
	}
	return faults
}

// breakDeadlocks fails the page faults of writes that hold up a revoke while they wait for another token. The holder
// of that token may be waiting for this node in the same way. The write then returns a short count or EFAULT.
func (c *Client) breakDeadlocks() {
	maps.DeleteFunc(c.deadlocked, func(_ uint32, at time.Time) bool { return time.Since(at) > deadlockTime })
	for q, n := range c.waitingFaults(0) {
		var stack kernelStack
		_, repeated := c.deadlocked[q.PID] // the kernel tries several times
		if c.serving && c.slowRevokes > 0 && (repeated || time.Since(q.since) >= deadlockTime) {
			c.outside(func() { stack = c.stack(q.PID) })
		}
		if stack.has("write_iter", "fuse_direct_io") && q.awaited == n && n.asking {
			c.config.Log.Warn("a write from a mapping fails to avoid a deadlock between nodes", "op", "cfs",
				"mount", c.config.Name, "source", n.path(), "thread", q.PID)
			c.deadlocked[q.PID] = time.Now()
			n.admit(unix.EIO, func(w *waiter) bool { return w.request != q })
		}
	}
}
