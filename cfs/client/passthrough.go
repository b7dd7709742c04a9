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
	minWriteBackSize, minDiskBackedSize = 64 << 10, 1 << 20
	// maxTwins bounds the threads that wait for their pages while the server is away.
	maxWBInodes = 1024
)

// onDisk reports whether the opens of a file pass through to the server's disk. That cannot be taken back, so nobody
// may open it to write meanwhile, as with a program that runs.
func (n *inode) onDisk() bool { return n.backing != 0 && n.wb == nil }

// back gives a held file a backing file (Documentation/filesystems/fuse-passthrough.rst) if it is worth one, for an
// open with some flags. All opens of an inode pass through or none, so the first one decides. It lets go of Client.mu.
func (q *request) attachBacking(n *inode, flags uint32) {
	var err error
	switch {
	case q.wbMount == nil || q.noPassthrough || n.opens > 0 || n.backing != 0:
	case opensForWrite(flags):
		if flags&(unix.O_APPEND|unix.O_DIRECT|unix.O_DSYNC) == 0 && n.attr.Size >= q.config.TwinSize &&
			!q.writesThrough(n) && len(q.wbMount.inodes) < maxWBInodes {
			err = q.attachWBInode(n)
		}
	case q.config.Disk != nil && flags&fmodeExec == 0 && n.attr.Mode&0o222 == 0 && n.attr.Size >= minDiskBackedSize &&
		n.others&rpc.Writing == 0 && n.pending == 0:
		err = q.attachDiskFile(n)
	}
	if errors.Is(err, unix.EBADF) || errors.Is(err, unix.EPERM) {
		q.noPassthrough = true
		q.config.Log.Info("files do not pass through: that needs Linux 6.12, and root of the machine", "op", "cfs",
			"mount", q.config.Name, "err", err)
	}
}

func (q *request) attachWBInode(n *inode) (err error) {
	// Not counted: the kernel may still have one, with its pages, that the last process had just dropped.
	wb, backing := newWBInode(fuse.Root+1+rand.Uint64N(1<<62), n.attr.Size), int32(0)
	q.wbMount.inodes[wb.id] = n
	q.detach()
	if n.hasPages {
		n.hasPages = false
		q.invalidatePages(n, 0, 0)
	}
	generation := n.generation
	q.unlocked(func() { backing, err = q.wbMount.registerBacking(q.kernel, wb) })
	if !q.commitBacking(n, backing, wb, !n.hasPages && n.generation == generation && wb.size == n.attr.Size) {
		q.dropWBInode(wb)
	}
	return err
}

func (q *request) attachDiskFile(n *inode) (err error) {
	var backing int32
	q.detach()
	q.unlocked(func() {
		if f, missing := q.config.Disk(n.handle); missing == nil { // else the server tells why
			backing, err = q.kernel.Back(f)
			_ = f.Close()
		}
	})
	q.commitBacking(n, backing, nil, n.pending == 0)
	return err
}

// backed takes a backing file that was registered without Client.mu, unless the file was used meanwhile.
func (q *request) commitBacking(n *inode, backing int32, wb *writeBackInode, unused bool) bool {
	if backing <= 0 || q.stopped() {
		return false
	}
	if !unused || n.opens > 0 || n.backing != 0 || q.checkSession() != 0 {
		_ = q.kernel.Unback(backing) // fails only when the mount is gone
		return false
	}
	// The kernel may forget the node before the last pages of its twin have come.
	n.backing, n.wb, n.lookups = backing, wb, n.lookups+1
	q.saveInode(n)
	q.saveBacking(n)
	return true
}

// unback ends the backing of a file that is no longer open, in either mount.
func (c *Client) detachBacking(n *inode) {
	if n.backing == 0 || n.opens > 0 {
		return
	}
	c.deleteState(keyBacking, n.id, "")
	_ = c.kernel.Unback(n.backing) // fails only when the mount is gone
	if n.wb != nil {
		c.dropWBInode(n.wb)
		n.hasPages = false
	}
	n.backing, n.wb = 0, nil
	c.forget(n, 1)
}

// cache is the connection and the node by which the kernel has the pages of a file.
func (c *Client) pageCacheOf(n *inode) (*fuse.Conn, uint64) {
	if n.wb != nil {
		return c.wbMount.conn, n.wb.id
	}
	return c.kernel, n.id
}
