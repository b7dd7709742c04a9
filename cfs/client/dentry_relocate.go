package client

import (
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// Invalidating the name of a directory detaches the mounts below it and breaks getcwd(3) in it (d_invalidate in
// fs/dcache.c). Looking up its new name moves it there with everything (d_splice_alias). So a directory that another
// node has moved is relocated before its old name is invalidated.

// maxRelocations is how often a directory is followed while other nodes keep moving it.
const maxRelocations = 16

// cachedDir returns the inode of a directory that the kernel has, or nil.
func (c *Client) cachedDir(h rpc.Handle) *inode {
	if n := c.handles[h]; n != nil && n.dir != nil && n.id > fuse.Root && !n.isRemovedDir() {
		return n
	}
	return nil
}

// cachedDirAt returns the directory that the kernel may have under a name, or nil.
func (c *Client) cachedDirAt(d *inode, name string) *inode {
	if e := d.dir.names[name]; e.inKernel {
		return c.cachedDir(e.file)
	}
	return c.cachedDir(d.dir.stale[name].displaced)
}

// handleMoveEvent closes the barriers of the directories that an event has moved, so that ".." waits for the
// relocation.
func (c *Client) handleMoveEvent(e *rpc.Request) {
	for _, h := range [...]rpc.Handle{e.File, e.Other} {
		if n := c.cachedDir(h); n != nil && e.Op == rpc.Rename && h != removedDir(e) {
			c.markStale(n, ".", dirMoved)
		}
	}
}

// resumeSharing is called on a new connection, before the pending calls are sent again.
func (c *Client) resumeSharing() {
	if c.features.Has(rpc.Sharing) {
		c.relocateMissed()
	}
	for tag, call := range c.calls {
		if !c.features.Has(call.request.Op.Feature()) { // the server is older now, and would drop the connection
			delete(c.calls, tag)
			call.onReply(&rpc.Reply{})
		}
	}
}

// relocateMissed relocates the directories without a token, which may have moved while there was no connection. It
// handles one at a time; awaitBarrier gives priority to those that a program uses.
func (c *Client) relocateMissed() {
	var missed []*inode
	for _, n := range c.inodes {
		if n.token == token.None && c.cachedDir(n.handle) != nil && !n.dir.locationUnknown {
			n.dir.locationUnknown, missed = true, append(missed, n)
		}
	}
	c.goLocked(func() {
		for _, n := range missed {
			for c.checkLocation(n); n.dir.stale["."].flags&dirMoved != 0 && !c.stopped(); {
				c.sleep(n.dir.changed.next(), nil)
			}
		}
	})
}

func (c *Client) checkLocation(n *inode) {
	if n.dir.locationUnknown && !c.stopped() {
		n.dir.locationUnknown = false
		c.markStale(n, ".", dirMoved)
	}
}

// lockRelocation serialises the goroutines that move directories in the kernel. It releases Client.mu while it waits.
func (c *Client) lockRelocation() (unlock func()) {
	c.mu.Unlock()
	c.relocation.Lock()
	c.mu.Lock()
	return c.relocation.Unlock
}

// relocate moves a directory in the kernel to the path that it has on the server. moving lists the directories that
// wait for this one to make room. It is called under lockRelocation, and releases Client.mu.
func (c *Client) relocate(n *inode, moving ...*inode) {
	if n == nil || !c.features.Has(rpc.Sharing) {
		return
	}
	for range maxRelocations {
		if c.cachedDir(n.handle) == nil || c.stopped() {
			return
		}
		reply := c.callServer(&rpc.Request{Op: rpc.Locate, File: n.handle})
		if reply.Errno == unix.ENOENT || reply.Errno == unix.ESTALE ||
			reply.Errno == 0 && c.lookupPath(reply.Entries, append(moving, n)) {
			return
		}
	}
	c.config.Log.Warn("cannot follow a directory that another node has moved; mounts in it may be detached",
		"op", "cfs", "mount", c.config.Name, "name", n.path())
}

// lookupPath makes the kernel look up each uncached component of a path, and reports whether all were found.
func (c *Client) lookupPath(steps []rpc.Entry, moving []*inode) bool {
	d := c.inodes[fuse.Root]
	for _, step := range steps {
		_, stale := d.dir.stale[step.Name]
		if (stale || !c.hasComponent(d, step)) && !c.lookupComponent(d, step, moving) {
			return false
		}
		d = c.handles[step.File]
	}
	return true
}

func (c *Client) hasComponent(d *inode, step rpc.Entry) bool {
	n := c.cachedDir(step.File)
	return n != nil && n.parent == d && n.name == step.Name && d.dir.names[step.Name] == dentry{step.File, true}
}

// lookupComponent makes the kernel look up one component, after moving away any other directory cached under that
// name.
func (c *Client) lookupComponent(d *inode, step rpc.Entry, moving []*inode) bool {
	if other := c.cachedDirAt(d, step.Name); other != nil && other.handle != step.File {
		if slices.Contains(moving, other) { // as after RENAME_EXCHANGE
			c.moveToTempName(other)
		} else {
			c.relocate(other, moving...)
		}
	}
	id, found := d.id, false
	c.withInodeFD(d, func(fd int) {
		_ = c.kernel.Expire(id, step.Name) // fails only when the mount is gone
		found = c.forceLookup(fd, step.Name)
	})
	if !found || !c.hasComponent(d, step) {
		return false
	}
	if f, stale := d.dir.stale[step.Name]; stale { // the lookup has replaced the wrong entry
		f.flags &^= stalePositive
		d.dir.stale[step.Name] = f
	}
	return true
}

// holdLookups closes the barriers through which programs reach the directories that a replay is about to move, because
// their lookups would move them back. The repairs wait for lockRelocation, which the caller holds.
func (c *Client) holdLookups(names []replayName) {
	var parents []*inode
	moves := false
	for _, at := range names {
		d, target := c.inodes[at.dir], c.replayTargets[at]
		parents = append(parents, d)
		moves = moves || d != nil && c.cachedDirAt(d, at.name) != nil
		if target.inode != nil && target.isDir {
			moves, parents = true, append(parents, target.inode.parent)
		}
	}
	for _, d := range parents {
		if moves && d != nil {
			c.markStale(d, ".", dirMoved)
		}
	}
}

// protectDirs prepares names for an inotify replay, which invalidates whatever the kernel caches under them. It moves
// unrelated directories out of the way, and the replay moves its own directories to these names. restore moves all of
// them back.
func (c *Client) protectDirs(names []replayName) (restore func()) {
	if !c.features.Has(rpc.Sharing) {
		return func() {}
	}
	unlock := c.lockRelocation()
	c.holdLookups(names)
	var moved []*inode
	for _, at := range names {
		target := c.replayTargets[at].inode
		if target != nil && target.dir != nil {
			moved = append(moved, target)
		}
		if d := c.inodes[at.dir]; d != nil {
			if n := c.cachedDirAt(d, at.name); n != nil && n != target {
				moved = append(moved, n)
				c.moveToTempName(n)
			}
		}
	}
	return func() {
		done := make(chan struct{})
		c.goLocked(func() { // on another thread, because this thread's lookups are simulated
			defer close(done)
			for _, n := range moved { // relocate does not know under which names the replay has left them
				c.moveToTempName(n)
			}
			for _, n := range moved {
				c.relocate(n)
			}
		})
		c.sleep(done, nil)
		unlock()
	}
}
