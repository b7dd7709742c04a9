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

// dead reports whether a node is a removed directory. The server keeps one for as long as a kernel has it.
func (n *inode) isRemovedDir() bool { return n.dir != nil && n.hasAttr() && n.attr.Nlink == 0 }

// victim is the directory that a change removes, or that an event reminds of; "" if there is none.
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

// letGo is called for a directory that another node has removed, and again for as long as this one has it. It lets go
// of Client.mu.
func (c *Client) releaseRemovedDir(n *inode) {
	id, kernel := n.id, c.kernel
	c.mu.Unlock()
	// The kernel does not repeat that it has forgotten a node to a process that follows a killed one.
	forgotten := errors.Is(kernel.Retrieve(0, id, 0, 0), unix.ENOENT)
	if forgotten {
		c.handleForget(id, math.MaxUint64)
	}
	c.mu.Lock()
	if !forgotten && !n.dir.removalNotified {
		c.notifyRemoved(n)
	}
}

// tombs is how the names begin by which bury has the kernel find a directory; its ID follows. No file has one.
func (c *Client) tempNamePrefix() string { return fmt.Sprintf(".removed-%x-", c.session) }

// bury tells the kernel that another node has removed a directory, if it has that. It then forgets it as soon as no
// program has it, and says ENOENT for a new name in it before any other error. It lets go of Client.mu.
func (c *Client) notifyRemoved(n *inode) {
	if n.id == 0 || n.parent != nil && c.deleteName(n) {
		return
	}
	// Only a name can be deleted, and it has none that the kernel believes, or an earlier process has told it. So it
	// gets one, in the parent that it has there. That fails if this is removed, too.
	if c.moveToTempName(n); n.parent != nil {
		c.deleteName(n)
	}
}

// park moves a directory to a name that no file has, in the parent that it has in the kernel. It releases Client.mu.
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

// deleteName reports whether the kernel had a directory where it was last told of it. It lets go of Client.mu.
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

// atTomb answers the lookup of bury, and reports whether this is one.
func (q *request) answerTempName(d *inode) bool {
	if !q.ownThreads[q.PID] {
		return false
	}
	number, ok := strings.CutPrefix(q.Name, q.tempNamePrefix())
	id, _ := strconv.ParseUint(number, 10, 64) // no node has 0
	n := q.inodes[id]
	if !ok || n == nil || id == fuse.Root {
		return false
	}
	n.parent, n.name = d, q.Name
	n.attr.Mode |= unix.S_IFDIR // a new process may know no more
	e := q.entry(n)
	e.EntryTTL = 0
	q.Entry(e)
	return true
}
