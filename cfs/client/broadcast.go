package client

import (
	"ssi/cfs/rpc"
	"ssi/internal/futex"
)

// heardBroadcast handles an event for which another node waits, and acknowledges it. That node may have pinned the
// token of the file, so no handler may need it.
func (c *Client) heardBroadcast(event rpc.Request, attr rpc.Attr) {
	conn := c.conn
	c.start(func() {
		ack := &rpc.Request{Op: rpc.Acknowledge, Offset: event.Tag}
		switch n := c.handles[event.File]; {
		case event.Op == rpc.FindOwner:
			c.outside(func() {
				if futex.OwnerExists(int(event.Offset)) {
					ack.Length = 1
				}
			})
		case n == nil:
		case event.Op == rpc.Grown:
			c.heardGrowth(n, attr.Size)
		case event.Op == rpc.Reowned:
			c.heardOwnership(n, &attr)
		}
		if c.conn == conn && !c.over() {
			c.send(ack)
			c.flushSoon()
		}
	})
}
