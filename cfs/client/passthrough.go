package client

import (
	"errors"
	"math/rand/v2"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/fuse"
)

const (
	// Files of less than so many bytes are not worth a twin, or the disk.
	twinSize, diskSize = 64 << 10, 1 << 20
	// maxTwins bounds the threads that wait for their pages while the server is away.
	maxTwins = 1024
)

// onDisk reports whether the opens of a file pass through to the server's disk. That cannot be taken back, so nobody
// may open it to write meanwhile, as with a program that runs.
func (n *node) onDisk() bool { return n.backing != 0 && n.twin == nil }

// back gives a held file a backing file (Documentation/filesystems/fuse-passthrough.rst) if it is worth one, for an
// open with some flags. All opens of an inode pass through or none, so the first one decides. It lets go of Client.mu.
func (q *request) back(n *node, flags uint32) {
	var err error
	switch {
	case q.second == nil || q.unbacked || n.opens > 0 || n.backing != 0:
	case writes(flags):
		if flags&(unix.O_APPEND|unix.O_DIRECT|unix.O_DSYNC) == 0 && n.attr.Size >= q.config.TwinSize &&
			!q.writesThrough(n) && len(q.second.nodes) < maxTwins {
			err = q.backByTwin(n)
		}
	case q.config.Disk != nil && flags&executes == 0 && n.attr.Mode&0o222 == 0 && n.attr.Size >= diskSize &&
		n.others&rpc.Writing == 0 && n.pending == 0:
		err = q.backByDisk(n)
	}
	if errors.Is(err, unix.EBADF) || errors.Is(err, unix.EPERM) {
		q.unbacked = true
		q.config.Log.Info("files do not pass through: that needs Linux 6.12, and root of the machine", "op", "cfs",
			"mount", q.config.Name, "err", err)
	}
}

func (q *request) backByTwin(n *node) (err error) {
	// Not counted: the kernel may still have one, with its pages, that the last process had just dropped.
	t, backing := newTwin(fuse.Root+1+rand.Uint64N(1<<62), n.attr.Size), int32(0)
	q.second.nodes[t.id] = n
	q.detach()
	if n.paged {
		n.paged = false
		q.invalidatePages(n, 0, 0)
	}
	edits := n.edits
	q.outside(func() { backing, err = q.second.back(q.kernel, t) })
	if !q.backed(n, backing, t, !n.paged && n.edits == edits && t.size == n.attr.Size) {
		q.dropTwin(t)
	}
	return err
}

func (q *request) backByDisk(n *node) (err error) {
	var backing int32
	q.detach()
	q.outside(func() {
		if f, missing := q.config.Disk(n.handle); missing == nil { // else the server tells why
			backing, err = q.kernel.Back(f)
			_ = f.Close()
		}
	})
	q.backed(n, backing, nil, n.pending == 0)
	return err
}

// backed takes a backing file that was registered without Client.mu, unless the file was used meanwhile.
func (q *request) backed(n *node, backing int32, t *twin, unused bool) bool {
	if backing <= 0 || q.over() {
		return false
	}
	if !unused || n.opens > 0 || n.backing != 0 || q.valid() != 0 {
		_ = q.kernel.Unback(backing) // fails only when the mount is gone
		return false
	}
	// The kernel may forget the node before the last pages of its twin have come.
	n.backing, n.twin, n.lookups = backing, t, n.lookups+1
	q.keepNode(n)
	q.keepBacking(n)
	return true
}

// unback ends the backing of a file that is no longer open, in either mount.
func (c *Client) unback(n *node) {
	if n.backing == 0 || n.opens > 0 {
		return
	}
	c.unkeep(keyBacking, n.id, "")
	_ = c.kernel.Unback(n.backing) // fails only when the mount is gone
	if n.twin != nil {
		c.dropTwin(n.twin)
		n.paged = false
	}
	n.backing, n.twin = 0, nil
	c.forget(n, 1)
}

// cache is the connection and the node by which the kernel has the pages of a file.
func (c *Client) cache(n *node) (*fuse.Conn, uint64) {
	if n.twin != nil {
		return c.second.conn, n.twin.id
	}
	return c.kernel, n.id
}
