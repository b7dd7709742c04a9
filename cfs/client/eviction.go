package client

import (
	"maps"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

// Fence is for a node that others may take for dead, and whose tokens may be gone without its knowing. Nothing is
// answered from a cache until the server was reached anew.
func (c *Client) Fence() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.over() {
		return
	}
	if c.conn != nil {
		c.conn.Abort()
	}
	c.fenced = true
	for _, n := range c.nodes {
		c.invalidateAttr(n)
		if n.paged && (n.opens > 0 || n.dir != nil) { // others are asked for before they are read
			c.start(func() { c.invalidatePages(n, 0, 0) })
		}
	}
}

// evicted begins a new session, after the server has ended this one. All that rested on its tokens goes.
func (c *Client) evicted() {
	c.status.Evictions++
	for _, o := range c.opens {
		if len(c.locks.Locks(o.node.handle)) > 0 {
			o.broken = true // as of NFS: its program must not go on as if it had them
			c.keepOpen(o)
		}
	}
	c.locks = lock.New()
	for _, n := range c.handles {
		c.invalidateAttr(n)
		if n.paged {
			n.lost++
			c.start(func() {
				c.invalidatePages(n, 0, 0)
				n.lost--
			})
		}
		c.lower(n, token.None)
		c.unkeep(keyLocks, n.id, "")
		if n.dir != nil {
			n.dir.version = 0 // what it has changed itself may be lost
		}
	}
	c.loseChanges()
	calls := maps.Clone(c.calls)
	clear(c.calls)
	c.newSession()
	for _, call := range calls {
		call.then(&rpc.Reply{Errno: again})
	}
}

// failed is called for a change that has failed after its program was told otherwise.
func (c *Client) failed(r *rpc.Request, e unix.Errno) {
	for _, h := range r.Files() {
		n := c.handles[h]
		if n == nil {
			continue
		}
		n.fail(e)
		if c.distrust(n); r.Op == rpc.Create && h == r.File {
			c.vanish(n)
		}
	}
}
