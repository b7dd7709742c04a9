package client

import (
	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

// nlinkState keeps the kernel from counting an unlink twice. The kernel decrements its link count when the unlinking
// thread runs again (fuse_entry_unlinked in fs/fuse/dir.c). If another reply had already lowered the count, it could
// reach zero, and link(2) would fail with ENOENT.
type nlinkState struct {
	oldNlink uint32 // the count to report while an unlink waits for the server; 0 if none does
	unlinker uint32 // the thread that may not have decremented the kernel's count yet; 0 if none
	unlinks  uint32 // detects another unlink during awaitUnlinker
}

// submitUnlink is like submit, for a change that removes a name of n. n may be nil.
func (q *request) submitUnlink(r *rpc.Request, n *inode, safe bool) (*change, unix.Errno) {
	if n != nil {
		n.oldNlink = n.attr.Nlink
		defer func() { n.oldNlink = 0 }()
	}
	return q.submit(r, safe)
}

// dropLink updates the link count of a file after one of its names was removed.
func (q *request) dropLink(ch *change, n *inode) {
	if n.dir != nil {
		n.attr.Nlink, n.dir.removalNotified = 0, true
	} else if !ch.answered() {
		n.attr.Nlink--
	}
	if n.attr.Nlink > 0 && n.id != 0 {
		// The invalidation makes the kernel discard the replies to requests that have passed awaitUnlinker.
		n.unlinker, n.unlinks, n.kernelAttr = q.PID, n.unlinks+1, true
	}
	q.invalidateAttr(n)
}

// awaitUnlinker waits until the kernel has counted the last unlink of n. It may release Client.mu.
func (q *request) awaitUnlinker(n *inode) {
	tid, unlinks := n.unlinker, n.unlinks
	if tid != 0 && tid != q.PID {
		q.detach()
		q.unlocked(func() { q.awaitProgress([]uint32{tid}) })
	}
	if n.unlinks == unlinks {
		n.unlinker = 0
	}
}
