package client

import (
	"encoding/binary"
	"slices"

	"ssi/cfs/rpc"
)

// A flock(2) lock lasts until the last mapping of its open file is gone. A mapping of a write-back inode references
// only the open file in the write-back mount, which therefore inherits the lock. F_OFD_SETLK locks are copied to a new
// owner, because the kernel identifies their owner by the address of the open file, which may be reused.

// linkWBOpen links an open file of the write-back mount to the file that the same thread has just opened in the main
// mount.
func (q *request) linkWBOpen(wb *writeBackInode, o *openFile) {
	if mainOpen := q.opens[wb.opening[q.PID]]; mainOpen != nil {
		mainOpen.wbHandle = o.handle
		q.saveState(stateKey(keyWBHandle, mainOpen.handle, ""), binary.BigEndian.AppendUint64(nil, o.handle))
	}
	delete(wb.opening, q.PID)
}

// transferLocks passes the locks of a released file to its open file in the write-back mount.
func (c *Client) transferLocks(o *openFile) {
	flock := lockOwner{o.handle, true}
	if wbOpen, i := c.opens[o.wbHandle], slices.Index(o.owners, flock); wbOpen != nil && i >= 0 {
		wbOpen.owners, o.owners = []lockOwner{flock}, slices.Delete(o.owners, i, i+1)
		o.inode.addLocker(wbOpen)
		c.saveOpen(wbOpen)
	}
	if wbOpen := c.opens[o.wbHandle]; wbOpen != nil {
		c.copyLocks(o, wbOpen)
	}
	if o.wbHandle != 0 {
		c.deleteState(keyWBHandle, o.handle, "")
	}
}

// copyLocks gives wbOpen the record locks that o has at its release; close(2) has already released process-owned
// locks. It does not wait, because the server handles these requests before the unlock that follows them.
func (c *Client) copyLocks(o, wbOpen *openFile) {
	n := o.inode
	for _, l := range slices.Clone(c.locks.Locks(n.handle)) {
		if l.Flock || !slices.Contains(o.owners, lockOwner{Number: l.Owner}) || l.Owner == ^o.handle {
			continue
		}
		l.Owner = wbOpen.handle
		c.addOwner(wbOpen, l)()
		r := &rpc.Request{Op: rpc.SetLock, File: n.handle, Lock: l, Flags: rpc.Inherit, Offset: uint64(l.PID)}
		c.noteLockCall(n, r)
		c.startCall(r, func(*rpc.Reply) {}) // on a new connection the claim replaces it
		c.locks.Force(n.handle, l)
		c.saveLocks(n)
	}
}

// awaitWBReleases drains the queue of the write-back mount before a lock request. Unless the file is still mapped, a
// close(2) that has returned has its Release in that queue.
func (q *request) awaitWBReleases(n *inode) {
	for o := range n.lockers {
		if o.handle&wbRequestBit != 0 {
			q.detach()
			q.drain(n)
			return
		}
	}
}
