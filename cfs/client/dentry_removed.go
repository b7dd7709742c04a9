package client

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/fuse"
)

// isRemovedDir reports whether n is a removed directory. The server retains such a directory while any kernel
// references it.
func (n *inode) isRemovedDir() bool { return n.dir != nil && n.hasAttr() && n.attr.Nlink == 0 }

// removedDir returns the directory that a change removes or that a Release event asks to drop, or "".
func removedDir(r *rpc.Request) rpc.Handle {
	h := r.File
	if r.Op == rpc.Rename && r.Flags&unix.RENAME_EXCHANGE == 0 {
		h = r.Other
	} else if r.Op != rpc.Unlink && r.Op != rpc.Release {
		return ""
	}
	if rpc.Type(h) != unix.S_IFDIR {
		return ""
	}
	return h
}

// releaseRemovedDir tries to make the kernel drop a directory that another node has removed. It is called repeatedly
// while this node references the directory. It releases Client.mu.
func (c *Client) releaseRemovedDir(n *inode) {
	id, kernel := n.id, c.kernel
	c.mu.Unlock()
	// The kernel does not resend Forget messages after the client was killed and restarted.
	forgotten := errors.Is(kernel.Retrieve(0, id, 0, 0), unix.ENOENT)
	if forgotten {
		c.handleForget(id, math.MaxUint64)
	}
	c.mu.Lock()
	if !forgotten && !n.dir.removalNotified {
		c.notifyRemoved(n)
	}
}

// tempNamePrefix returns the prefix of the names that moveToTempName uses. The node ID follows it. No real file has
// such a name.
func (c *Client) tempNamePrefix() string { return fmt.Sprintf(".removed-%x-", c.session) }

// notifyRemoved tells the kernel that another node has removed a cached directory. The kernel then forgets the
// directory once it is unused, and fails attempts to create a name in it with ENOENT before any other error. It
// releases Client.mu.
func (c *Client) notifyRemoved(n *inode) {
	if n.id == 0 || n.parent != nil && c.deleteName(n) {
		return
	}
	// The notification needs a name, but the directory has no valid dentry, or only an earlier process knew it. Give
	// it a temporary name in its cached parent. This fails if the parent was removed too.
	if c.moveToTempName(n); n.parent != nil {
		c.deleteName(n)
	}
}

// moveToTempName moves a directory to a name that no file has, in the parent that it has in the kernel. It releases
// Client.mu.
func (c *Client) moveToTempName(n *inode) {
	n.parent = nil
	tempName := c.tempNamePrefix() + strconv.FormatUint(n.id, 10)
	c.withInodeFD(n, func(fd int) {
		parent, err := unix.Openat2(fd, "..", &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC,
			Resolve: unix.RESOLVE_NO_XDEV})
		if err == nil {
			c.forceLookup(parent, tempName)
			_ = unix.Close(parent)
		}
	})
}

// deleteName notifies the kernel that the last reported name of a directory is deleted, and reports whether the kernel
// had that dentry. It releases Client.mu.
func (c *Client) deleteName(n *inode) bool {
	kernel, dir, id, name := c.kernel, n.parent.id, n.id, n.name
	if c.stopped() {
		return false
	}
	c.mu.Unlock()
	err := kernel.Deleted(dir, id, name)
	c.mu.Lock()
	n.dir.removalNotified = n.dir.removalNotified || err == nil
	return !errors.Is(err, unix.ENOENT)
}

// answerTempName answers the request and returns true if it is a lookup by moveToTempName.
func (q *request) answerTempName(d *inode) bool {
	if !q.ownThreads[q.PID] {
		return false
	}
	number, ok := strings.CutPrefix(q.Name, q.tempNamePrefix())
	id, _ := strconv.ParseUint(number, 10, 64) // 0 on error, which is not a node ID
	n := q.inodes[id]
	if !ok || n == nil || id == fuse.Root {
		return false
	}
	n.parent, n.name = d, q.Name
	n.attr.Mode |= unix.S_IFDIR // a restarted client may have no attributes
	e := q.entry(n)
	e.EntryTTL = 0
	q.Entry(e)
	return true
}
