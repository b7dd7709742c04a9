package client

import (
	"encoding/binary"
	"slices"

	"ssi/cfs/rpc"
)

// A lock of flock(2) ends with the last mapping of its open file. A mapping of a twin holds only the open file of the
// second mount, which therefore inherits it. Those of F_OFD_SETLK are copied to a new owner: the kernel names theirs
// by the address of the open file, which the next one may get.

// pair notes which open file of the first mount one of the second belongs to: its thread has just opened that.
func (q *request) linkWBOpen(wb *writeBackInode, o *openFile) {
	if mainOpen := q.opens[wb.opening[q.PID]]; mainOpen != nil {
		mainOpen.wbHandle = o.handle
		q.saveState(stateKey(keyWBHandle, mainOpen.handle, ""), binary.BigEndian.AppendUint64(nil, o.handle))
	}
	delete(wb.opening, q.PID)
}

// bequeath is called when an open file is released.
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

// copyLocks gives the heir the record locks that an open file has at its release. Those of processes have ended in
// close(2). It does not wait: the server handles the requests before the unlock that follows them.
func (c *Client) copyLocks(o, wbOpen *openFile) {
	n := o.inode
	for _, l := range slices.Clone(c.locks.Locks(n.handle)) {
		if l.Flock || !slices.Contains(o.owners, lockOwner{Number: l.Owner}) || l.Owner == ^o.handle {
			continue
		}
		l.Owner = wbOpen.handle
		c.addOwner(wbOpen, l)()
		r := &rpc.Request{Op: rpc.SetLock, File: n.handle, Lock: l, Flags: rpc.Inherit, Offset: uint64(l.PID)}
		c.startCall(r, func(*rpc.Reply) {}) // on a new connection the claim replaces it
		c.locks.Force(n.handle, l)
		c.saveLocks(n)
	}
}

// awaitHeirs is called before a lock is asked for. A close(2) that has returned has its Release in the queue of the
// second mount, if there is no mapping.
func (q *request) awaitWBReleases(n *inode) {
	for o := range n.lockers {
		if o.handle&wbRequestBit != 0 {
			q.detach()
			q.drain(n)
			return
		}
	}
}
