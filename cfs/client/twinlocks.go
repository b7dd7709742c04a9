package client

import (
	"encoding/binary"
	"slices"
)

// A lock of flock(2) ends with the last mapping of its open file. A mapping of a twin holds only the open file of the
// second mount, which therefore inherits it. One of F_OFD_SETLK it cannot: the kernel names its owner by the address
// of the open file, which the next one may get, and does not tell it from a process.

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
	if o.heir != 0 {
		c.unkeep(keyHeir, o.handle, "")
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
