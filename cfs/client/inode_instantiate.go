package client

import (
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// allowAttrCaching lets the kernel cache the attributes in a file's first entry reply, which saves a Getattr. The
// kernel instantiates the inode only when the caller runs again, and an earlier invalidation has no effect. The inode
// is therefore marked as instantiating until a request for it arrives.
func (c *Client) allowAttrCaching(n *inode, e *fuse.Entry) {
	safe := n.token != token.None && n.fresh && !n.revoking && !c.fenced && !c.hooked(n)
	if safe && n.lookups == 1 && n.dir == nil && c.root != nil &&
		(n.lastChange == nil || n.lastChange.op == rpc.Create) {
		e.AttrTTL, n.kernelAttr, n.instantiating = forever, true, true
	}
}

// awaitInstantiation waits until the kernel has instantiated n with its attributes, or has forgotten n, as it does
// when instantiation fails. It releases Client.mu.
func (c *Client) awaitInstantiation(n *inode) {
	for pause := 20 * time.Microsecond; n.instantiating && !c.stopped(); pause = min(pause+pause/2, maxPollTime) {
		var cached unix.Statx_t
		id := n.id
		c.withInodeFD(n, func(fd int) {
			_ = unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &cached) // 0 on error
		})
		if n.id == id && cached.Ino != 0 {
			n.instantiating = false
		} else {
			c.unlocked(func() { nanosleep(pause) })
		}
	}
}

// invalidateLater invalidates the attributes of n once the kernel has instantiated it.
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
