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
func (c *Client) allowAttrCaching(n *inode, e *fuse.Entry) {
	safe := n.token != token.None && n.fresh && !n.revoking && !c.fenced && !c.hooked(n)
	if safe && n.lookups == 1 && n.dir == nil && c.root != nil && (n.lastChange == nil || n.lastChange.op == rpc.Create) {
		e.AttrTTL, n.kernelAttr, n.instantiating = forever, true, true
	}
}

// awaitBirth waits until the kernel has taken the attributes of an unborn node, or has forgotten it, as it does
// when it cannot make the inode. It lets go of Client.mu.
func (c *Client) awaitInstantiation(n *inode) {
	for pause := 20 * time.Microsecond; n.instantiating && !c.stopped(); pause = min(pause+pause/2, maxPollTime) {
		var cached unix.Statx_t
		id := n.id
		c.withInodeFD(n, func(fd int) {
			_ = unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &cached) // else none
		})
		if n.id == id && cached.Ino != 0 {
			n.instantiating = false
		} else {
			c.unlocked(func() { nanosleep(pause) })
		}
	}
}

// invalidateLater is invalidateAttr for an unborn node.
func (c *Client) invalidateLater(n *inode) {
	if c.deferredInvalidations = append(c.deferredInvalidations, n); len(c.deferredInvalidations) > 1 {
		return
	}
	c.goLocked(func() {
		for ; len(c.deferredInvalidations) > 0 && !c.stopped(); c.deferredInvalidations = c.deferredInvalidations[1:] {
			if c.awaitInstantiation(c.deferredInvalidations[0]); !c.stopped() {
				c.invalidateAttr(c.deferredInvalidations[0])
			}
		}
		c.deferredInvalidations = nil
		c.changed.wake()
	})
}
