package client

import (
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

// A program that gets EIO from a damaged file may give up in the middle of an update to another mapped file. LMDB
// then leaves a half-initialized lock file, and its next user discards a commit. So the damage spreads to that file.
// See docs/decisions/0080-abandoned-mappings.md.

// interruptUpdates is called when a request fails with EIO. If its file is damaged, it marks the mapped files in the
// same directory on which the caller holds a write lock.
func (q *request) interruptUpdates() {
	failed := q.inodes[q.Node]
	if q.onWBMount() {
		failed = q.wbMount.inodes[q.Node]
	}
	if failed == nil || !failed.unusable() || q.stopped() {
		return
	}
	pid := uint32(q.callerProcess())
	for _, o := range q.opens {
		n := o.inode
		if n != failed && mayShareDirectory(n, failed) && n.buffersChanges() &&
			q.hasWriteLock(n, func(l lock.Lock) bool { return l.PID == pid }) {
			q.setInterrupted(n, true)
		}
	}
}

// mayShareDirectory reports whether two files have the same directory, or that of one is unknown.
func mayShareDirectory(a, b *inode) bool {
	return a.parent == nil || b.parent == nil || a.parent == b.parent
}

// hasWriteLock reports whether this node has a matching record lock for writing on a file.
func (c *Client) hasWriteLock(n *inode, match func(lock.Lock) bool) bool {
	return slices.ContainsFunc(c.locks.Locks(n.handle),
		func(l lock.Lock) bool { return l.Type == lock.Write && !l.Flock && match(l) })
}

func (c *Client) setInterrupted(n *inode, interrupted bool) {
	n.interrupted = interrupted
	c.saveInode(n)
}

// noteUnlocked removes the mark of interruptUpdates once the file has no write lock left.
func (c *Client) noteUnlocked(n *inode) {
	if n.interrupted && !c.hasWriteLock(n, func(lock.Lock) bool { return true }) {
		c.setInterrupted(n, false)
	}
}

// abandonUpdate makes a marked file damaged, if an owner closes it without having released its write lock.
func (q *request) abandonUpdate(n *inode, owner lockOwner) unix.Errno {
	if !n.interrupted || !q.features.Has(rpc.Sharing) ||
		!q.hasWriteLock(n, func(l lock.Lock) bool { return l.Owner == owner.Number }) {
		return 0
	}
	defer q.unpin()
	e := q.hold(n, token.Write)
	if e == 0 {
		r := n.markRequest()
		r.Flags = rpc.Abandoned
		_, e = q.call(r, func(*rpc.Reply) {
			n.traits |= rpc.Damaged
			q.revoke(n, token.None) // drops the pages
		})
	}
	return e
}
