package client

import (
	"maps"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/token"
	"ssi/internal/fuse"
	"ssi/internal/proc"
	"ssi/internal/retry"
)

const (
	// maxSegments is the number of pages or buffers at which the kernel splits a write. So a Write of fewer bytes is
	// the last of its system call.
	maxSegments = 256
	// noXattr is an attribute that no file has. Removing it takes the inode lock and changes nothing.
	noXattr = "trusted.cfs.none"
	// deadlockTimeout is how long a revocation and a page fault within a write(2) both wait before the fault fails.
	deadlockTimeout = 10 * time.Second
)

// callState keeps the token of a file until a system call has ended: a write that the kernel has split, or a change
// of attributes whose answer will overwrite the kernel's size. The call holds the inode lock throughout.
type callState struct {
	inCall     bool   // such a call may still be running
	lastCaller uint32 // the calling thread; 0 if unknown
	finishing  bool   // a revocation is waiting for the call
	// locked is closed once the thread of lockInode has held the inode lock. It is nil if no such thread is running.
	locked chan struct{}
}

// noteCaller concludes from a request that the last caller's system call has ended: the request comes from the same
// thread, or from the next holder of the inode lock.
func (q *request) noteCaller(n *inode) {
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
		ended = q.Op == fuse.Setattr || q.Op == fuse.Fallocate || q.Op == fuse.Setxattr || q.Op == fuse.Removexattr ||
			q.Op == fuse.Link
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
func (q *request) appends(n *inode, in *fuse.IO) bool {
	const pwritev2On32Bits = 379
	byOpen := in.Flags&unix.O_APPEND != 0
	if in.Offset == n.attr.Size || !byOpen && !n.endMoved {
		return byOpen
	}
	var flags uint64
	q.detach()
	q.unlocked(func() {
		call := proc.ParseSyscall([]byte(q.systemCall(q.PID)))
		if call.Nr == unix.SYS_PWRITEV2 || call.Nr == pwritev2On32Bits {
			flags = call.Args[5]
		}
	})
	return flags&unix.RWF_APPEND != 0 || byOpen && flags&unix.RWF_NOAPPEND == 0
}

// lockInode starts a thread that takes and releases the inode lock in the main mount. It returns inode.locked.
func (c *Client) lockInode(n *inode) <-chan struct{} {
	if n.locked == nil {
		locked := make(chan struct{})
		n.locked = locked
		c.goLocked(func() {
			c.withInodeFD(n, func(fd int) { _ = unix.Removexattr("/proc/self/fd/"+strconv.Itoa(fd), noXattr) })
			if n.locked == locked { // the kernel no longer has the inode
				n.gotLock()
			}
		})
	}
	return n.locked
}

// isLocking reports whether a Removexattr comes from lockInode.
func (q *request) isLocking(n *inode) bool {
	if q.ownThreads[q.PID] && n.locked != nil {
		n.gotLock()
	}
	return q.ownThreads[q.PID]
}

func (n *inode) gotLock() {
	close(n.locked)
	n.wrongSize, n.lateSize = 0, 0
	n.locked, n.inCall, n.extending, n.finishing = nil, false, false, false
	if n.wb != nil {
		n.wb.bypass = false
	}
}

// finishCall delays a revocation until the system call has ended. The inode lock alone cannot show that: its next
// holder may be an unlink(2) that waits for the node which wants the token.
func (c *Client) finishCall(n *inode) {
	for pause := time.Millisecond; n.inCall && !c.stopped(); pause = retry.Next(pause, killPoll) {
		n.finishing = true
		n.wakeBypassing()
		if generation := n.generation; !c.sleep(c.lockInode(n), time.After(pause)) && c.callEnded(n) &&
			n.generation == generation {
			n.inCall = false
		}
	}
	n.finishing = false
}

// callEnded reports whether the last caller was seen outside its call. It releases Client.mu.
func (c *Client) callEnded(n *inode) bool {
	tid, left := n.lastCaller, true
	for q := range c.waiting {
		// The revocation does not wait for an overwrite whose source data is on another node, because that node may be
		// waiting for this file.
		elsewhere := q.Node != n.id && q.Op != fuse.Release && (q.Op != fuse.Read || !n.extending && q.awaited != nil)
		if q.PID == tid && tid != 0 && elsewhere || q.locksByName(n) {
			return true
		}
	}
	c.unlocked(func() {
		if tid != 0 && c.stacksUsable.Load() {
			left = c.notChangingFile(tid)
		} else { // a call that continues sends its next request without sleeping
			c.awaitProgress(c.allThreads())
		}
	})
	c.drain(n)
	return left && n.pins == 0
}

// locksByName reports whether the caller of a request holds the inode lock of a file whose names it changes.
func (q *request) locksByName(n *inode) bool {
	resolvesToFile := func(dir uint64, name string) bool {
		p := operand{dir: q.inodes[dir], name: name}
		return p.dir != nil && p.dir.dir != nil && !p.stale() && p.dir.dir.names[name] == dentry{n.handle, true}
	}
	switch q.Op {
	case fuse.Link:
		return q.NodeIn().Node == n.id
	case fuse.Rename, fuse.Rename2:
		return resolvesToFile(q.Node, q.Name) || resolvesToFile(q.NodeIn().Node, q.Name2)
	}
	return q.Op == fuse.Unlink && resolvesToFile(q.Node, q.Name)
}

// notChangingFile reports whether a thread is not changing a file under its inode lock.
func (c *Client) notChangingFile(tid uint32) bool {
	before := c.threadState(tid)
	if before.runnable {
		c.awaitProgress([]uint32{tid})
	}
	stack, err := c.readStack(tid)
	switch after := c.threadState(tid); {
	case err != nil: // the thread has exited
		return true
	case after.runnable != before.runnable:
		return false
	case len(stack) == 0: // a zombie, or it has run for a tick without a request
		return !after.runnable || after != before
	}
	return !stack.changesFile(before.runnable)
}

// waitingFaults returns the reads into the page cache that have waited for a token for at least the given time.
func (c *Client) waitingFaults(atLeast time.Duration) map[*request]*inode {
	faults := map[*request]*inode{}
	for q := range c.waiting {
		if q.Op == fuse.Read && q.IO().How&fuse.ReadOwner == 0 && time.Since(q.waitingSince) >= atLeast &&
			q.awaited != nil && q.awaited.acquiring {
			faults[q] = q.awaited
		}
	}
	return faults
}

// breakDeadlocks fails the page faults of writes that hold up a revocation while they wait for another token. The
// holder of that token may be waiting for this node in the same way. The write then returns a short count or EFAULT.
func (c *Client) breakDeadlocks() {
	maps.DeleteFunc(c.deadlocked, func(_ uint32, at time.Time) bool { return time.Since(at) > deadlockTimeout })
	for q, n := range c.waitingFaults(0) {
		var stack kernelStack
		_, repeated := c.deadlocked[q.PID] // the kernel tries several times
		if c.serving && c.slowRevokes > 0 && (repeated || time.Since(q.waitingSince) >= deadlockTimeout) {
			c.unlocked(func() { stack = c.stack(q.PID) })
		}
		if stack.has("write_iter", "fuse_direct_io") && q.awaited == n && n.acquiring {
			c.config.Log.Warn("aborted a write from mapped memory to break a deadlock between nodes", "op", "cfs",
				"mount", c.config.Name, "source", n.path(), "thread", q.PID)
			c.deadlocked[q.PID] = time.Now()
			n.wakeWaiters(unix.EIO, func(w *waiter) bool { return w.request != q })
		}
	}
}
