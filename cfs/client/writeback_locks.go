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
func (q *request) pair(t *twin, o *open) {
	if first := q.opens[t.opening[q.PID]]; first != nil {
		first.heir = o.handle
		q.put(key(keyHeir, first.handle, ""), binary.BigEndian.AppendUint64(nil, o.handle))
	}
	delete(t.opening, q.PID)
}

// bequeath is called when an open file is released.
func (c *Client) bequeath(o *open) {
	flock := owner{o.handle, true}
	if heir, i := c.opens[o.heir], slices.Index(o.owners, flock); heir != nil && i >= 0 {
		heir.owners, o.owners = []owner{flock}, slices.Delete(o.owners, i, i+1)
		o.node.addLocker(heir)
		c.keepOpen(heir)
	}
	if heir := c.opens[o.heir]; heir != nil {
		c.copyLocks(o, heir)
	}
	if o.heir != 0 {
		c.unkeep(keyHeir, o.handle, "")
	}
}

// copyLocks gives the heir the record locks that an open file has at its release. Those of processes have ended in
// close(2). It does not wait: the server handles the requests before the unlock that follows them.
func (c *Client) copyLocks(o, heir *open) {
	n := o.node
	for _, l := range slices.Clone(c.locks.Locks(n.handle)) {
		if l.Flock || !slices.Contains(o.owners, owner{Number: l.Owner}) || l.Owner == ^o.handle {
			continue
		}
		l.Owner = heir.handle
		c.addOwner(heir, l)()
		r := &rpc.Request{Op: rpc.SetLock, File: n.handle, Lock: l, Flags: rpc.Inherit, Offset: uint64(l.PID)}
		c.begin(r, func(*rpc.Reply) {}) // on a new connection the claim replaces it
		c.locks.Force(n.handle, l)
		c.keepLocks(n)
	}
}

// awaitHeirs is called before a lock is asked for. A close(2) that has returned has its Release in the queue of the
// second mount, if there is no mapping.
func (q *request) awaitHeirs(n *node) {
	for o := range n.lockers {
		if o.handle&secondBit != 0 {
			q.detach()
			q.drain(n)
			return
		}
	}
}
