package client

import (
	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

// nlinkState keeps the kernel from counting an unlink twice. The kernel decrements its link count when the unlinking
// thread runs again (fuse_entry_unlinked in fs/fuse/dir.c). If another reply had already lowered the count, it could
// reach zero, and link(2) would fail with ENOENT.
type nlinkState struct {
	oldNlink   uint32 // the count to report while an unlink waits for the server; 0 if none does
	lastUnlink *unlinkCall
}

// unlinkCall is a system call that has removed one of the names of a file.
type unlinkCall struct {
	tid uint32 // the calling thread; 0 once it has decremented the kernel's count
}

func (u *unlinkCall) pending() bool { return u != nil && u.tid != 0 }

// recentUnlinks holds the last unlinkCall of some threads, indexed by thread ID. A collision only costs a check in
// awaitUnlinker.
type recentUnlinks [64]*unlinkCall

// add records a call by a thread, which proves that the thread's previous call has returned.
func (r *recentUnlinks) add(tid uint32) *unlinkCall {
	i := int(tid) % len(r)
	if r[i] != nil && r[i].tid == tid {
		r[i].tid = 0
	}
	r[i] = &unlinkCall{tid}
	return r[i]
}

// submitUnlink is like submit, for a change that removes a name of n. n may be nil.
func (q *request) submitUnlink(r *rpc.Request, n *inode, safe bool) (*change, unix.Errno) {
	if n != nil {
		n.oldNlink = n.attr.Nlink
		defer func() { n.oldNlink = 0 }()
	}
	return q.submit(r, safe)
}

// dropLink updates the link count of a file after one of its names was removed. stale says that the kernel may have
// resolved that name to another file.
func (q *request) dropLink(ch *change, n *inode, stale bool) {
	if n.dir != nil {
		n.attr.Nlink, n.dir.removalNotified = 0, true
	} else if !ch.answered() {
		n.attr.Nlink--
	}
	if n.dir == nil && n.attr.Nlink == 0 && !stale && !n.instantiating {
		return // the kernel clears its own count, and invalidates the ctime
	}
	if n.attr.Nlink > 0 && n.id != 0 {
		// The invalidation makes the kernel discard the replies to requests that have passed awaitUnlinker.
		n.lastUnlink, n.kernelAttr = q.unlinks.add(q.PID), true
	}
	q.invalidateAttr(n)
}

// awaitUnlinker waits until the kernel has counted the last unlink of n. It may release Client.mu.
func (q *request) awaitUnlinker(n *inode) {
	u := n.lastUnlink
	if !u.pending() {
		return
	}
	if tid := u.tid; tid != q.PID {
		q.detach()
		q.unlocked(func() { q.awaitProgress([]uint32{tid}) })
	}
	u.tid = 0
}
