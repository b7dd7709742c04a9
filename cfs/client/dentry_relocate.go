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

// cachedDir returns the node of a directory that the kernel has, or nil.
func (c *Client) cachedDir(h rpc.Handle) *node {
	if n := c.handles[h]; n != nil && n.dir != nil && n.id > fuse.Root && !n.dead() {
		return n
	}
	return nil
}

// occupant returns the directory that the kernel may have under a name, or nil.
func (c *Client) occupant(d *node, name string) *node {
	if e := d.dir.names[name]; e.kernel {
		return c.cachedDir(e.file)
	}
	return c.cachedDir(d.dir.faults[name].displaced)
}

// heardMove closes the gates of the directories that an event has moved, so that ".." waits for the relocation.
func (c *Client) heardMove(e *rpc.Request) {
	for _, h := range [...]rpc.Handle{e.File, e.Other} {
		if n := c.cachedDir(h); n != nil && e.Op == rpc.Rename && h != victim(e) {
			c.wrong(n, ".", departed)
		}
	}
}

// resumeSharing is called on a new connection, before the pending calls are sent again.
func (c *Client) resumeSharing() {
	if c.features.Has(rpc.Sharing) {
		c.relocateMissed()
		return
	}
	for tag, call := range c.calls { // the server is of an older release now, and would drop the connection
		if op := call.request.Op; op >= rpc.Grown && op <= rpc.Locate {
			delete(c.calls, tag)
			call.then(&rpc.Reply{})
		}
	}
}

// relocateMissed follows the directories that may have moved while there was no connection: those without a token.
// It takes one at a time, and pass takes those first that a program uses.
func (c *Client) relocateMissed() {
	var missed []*node
	for _, n := range c.nodes {
		if n.token == token.None && c.cachedDir(n.handle) != nil && !n.dir.unlocated {
			n.dir.unlocated, missed = true, append(missed, n)
		}
	}
	c.start(func() {
		for _, n := range missed {
			for c.checkLocation(n); n.dir.faults["."].kinds&departed != 0 && !c.over(); {
				c.sleep(n.dir.changed.next(), nil)
			}
		}
	})
}

func (c *Client) checkLocation(n *node) {
	if n.dir.unlocated && !c.over() {
		n.dir.unlocated = false
		c.wrong(n, ".", departed)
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
func (c *Client) relocate(n *node, moving ...*node) {
	if n == nil || !c.features.Has(rpc.Sharing) {
		return
	}
	for range maxRelocations {
		if c.cachedDir(n.handle) == nil || c.over() {
			return
		}
		reply := c.callServer(&rpc.Request{Op: rpc.Locate, File: n.handle})
		if reply.Errno == unix.ENOENT || reply.Errno == unix.ESTALE ||
			reply.Errno == 0 && c.walk(reply.Entries, append(moving, n)) {
			return
		}
	}
	c.config.Log.Warn("cannot follow a directory that another node has moved; mounts in it may be detached",
		"op", "cfs", "mount", c.config.Name, "name", n.path())
}

// walk has the kernel look up each step of a path that it does not have yet, and reports whether all were found.
func (c *Client) walk(steps []rpc.Entry, moving []*node) bool {
	d := c.nodes[fuse.Root]
	for _, step := range steps {
		_, faulty := d.dir.faults[step.Name]
		if (faulty || !c.isPlaced(d, step)) && !c.place(d, step, moving) {
			return false
		}
		d = c.handles[step.File]
	}
	return true
}

func (c *Client) isPlaced(d *node, step rpc.Entry) bool {
	n := c.cachedDir(step.File)
	return n != nil && n.parent == d && n.name == step.Name && d.dir.names[step.Name] == dentry{step.File, true}
}

// place has the kernel look up one step, after moving away the directory that it has under that name.
func (c *Client) place(d *node, step rpc.Entry, moving []*node) bool {
	if other := c.occupant(d, step.Name); other != nil && other.handle != step.File {
		if slices.Contains(moving, other) { // as after RENAME_EXCHANGE
			c.park(other)
		} else {
			c.relocate(other, moving...)
		}
	}
	id, found := d.id, false
	c.look(d, func(fd int) {
		_ = c.kernel.Expire(id, step.Name) // fails only when the mount is gone
		found = c.lookUp(fd, step.Name)
	})
	if !found || !c.isPlaced(d, step) {
		return false
	}
	if f, faulty := d.dir.faults[step.Name]; faulty { // the lookup has replaced the wrong entry
		f.kinds &^= wronglyThere
		d.dir.faults[step.Name] = f
	}
	return true
}

// shelter prepares names for an echo, which invalidates whatever the kernel has under them. It moves the directories
// out of the way that are not part of the echo, and brings the others there. restore moves all of them back.
func (c *Client) shelter(names []cast) (restore func()) {
	if !c.features.Has(rpc.Sharing) {
		return func() {}
	}
	unlock := c.lockRelocation()
	var moved []*node
	for _, at := range names {
		player := c.cast[at].node
		if player != nil && player.dir != nil {
			moved = append(moved, player)
		}
		if d := c.nodes[at.dir]; d != nil {
			if n := c.occupant(d, at.name); n != nil && n != player {
				moved = append(moved, n)
				c.park(n)
			}
		}
	}
	return func() {
		done := make(chan struct{})
		c.start(func() { // on another thread: the lookups of this one are echoes
			defer close(done)
			for _, n := range moved { // relocate does not know under which names the echo has left them
				c.park(n)
			}
			for _, n := range moved {
				c.relocate(n)
			}
		})
		c.sleep(done, nil)
		unlock()
	}
}
