package client

import (
	"ssi/cfs/rpc"
	"ssi/internal/futex"
)

// handleBroadcast handles an event for which another node waits, and acknowledges it. That node may have pinned the
// token of the file, so no handler may need it.
func (c *Client) handleBroadcast(event rpc.Request, attr rpc.Attr) {
	conn, ack := c.conn, &rpc.Request{Op: rpc.Acknowledge, Offset: event.Tag}
	// RevokeOpens must take effect before the next reply, which may admit a new open.
	if n := c.handles[event.File]; event.Op == rpc.RevokeOpens && n != nil && !c.revokeOpens(n) {
		ack.Length = 1
		n.traits |= rpc.Damaged // for Warning
		c.noteWithheld(n)
	}
	c.goLocked(func() {
		switch n := c.handles[event.File]; {
		case event.Op == rpc.FindOwner:
			c.unlocked(func() {
				if futex.OwnerExists(int(event.Offset)) {
					ack.Length = 1
				}
			})
		case n == nil:
		case event.Op == rpc.Grown:
			c.handleGrowth(n, attr.Size)
		case event.Op == rpc.Reowned:
			c.handleOwnership(n, &attr)
		}
		if c.conn == conn && !c.stopped() {
			c.send(ack)
			c.flushSoon()
		}
	})
}
