package client

import (
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// vouch lets the kernel believe the attributes in the first entry of a file, which saves it a Getattr. It makes the
// inode when the caller runs again, and an invalidation before that finds nothing: so the node is unborn, until a
// request about it shows that it is not.
func (c *Client) vouch(n *node, e *fuse.Entry) {
	sure := n.token != token.None && n.fresh && !n.revoking && !c.fenced && !c.hooked(n)
	if sure && n.lookups == 1 && n.dir == nil && c.root != nil && (n.last == nil || n.last.op == rpc.Create) {
		e.AttrTTL, n.kernelAttr, n.unborn = forever, true, true
	}
}

// awaitBirth waits until the kernel has taken the attributes of an unborn node, or has forgotten it, as it does
// when it cannot make the inode. It lets go of Client.mu.
func (c *Client) awaitBirth(n *node) {
	for pause := 20 * time.Microsecond; n.unborn && !c.over(); pause = min(pause+pause/2, maxPollTime) {
		var has unix.Statx_t
		id := n.id
		c.look(n, func(fd int) {
			_ = unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &has) // else none
		})
		if n.id == id && has.Ino != 0 {
			n.unborn = false
		} else {
			c.outside(func() { nap(pause) })
		}
	}
}

// invalidateLater is invalidateAttr for an unborn node.
func (c *Client) invalidateLater(n *node) {
	if c.births = append(c.births, n); len(c.births) > 1 {
		return
	}
	c.start(func() {
		for ; len(c.births) > 0 && !c.over(); c.births = c.births[1:] {
			if c.awaitBirth(c.births[0]); !c.over() {
				c.invalidateAttr(c.births[0])
			}
		}
		c.births = nil
		c.changed.wake()
	})
}
