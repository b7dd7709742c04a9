package client

import (
	"errors"
	"math/rand/v2"
	"os"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/fuse"
)

const (
	// The minimum file sizes for passthrough to a write-back inode and to the server's disk.
	minWriteBackSize, minDiskBackedSize = 64 << 10, 1 << 20
	// maxWBInodes limits the write-back inodes, and thus the threads that block on their pages while the server is
	// unavailable.
	maxWBInodes = 1024
)

// onDisk reports whether opens of the file pass through to the server's disk. Passthrough cannot be revoked, so the
// file cannot be opened for writing meanwhile, like a running executable.
func (n *inode) onDisk() bool { return n.backing != 0 && n.wb == nil }

// attachBacking gives a held file a backing file (Documentation/filesystems/fuse-passthrough.rst) if an open with
// these flags benefits from it. Either all opens of an inode pass through or none does, so the first open decides. It
// releases Client.mu.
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
		q.config.Log.Info("passthrough is disabled: it requires Linux 6.12 and root on the host", "op", "cfs",
			"mount", q.config.Name, "err", err)
	}
}

func (q *request) attachWBInode(n *inode) (err error) {
	// The ID is random. A counter could reuse the ID of an inode that the previous process had just dropped, and whose
	// pages the kernel still caches.
	wb, backing := newWBInode(fuse.Root+1+rand.Uint64N(1<<62), n.attr.Size), int32(0)
	q.wbMount.inodes[wb.id] = n
	q.detach()
	if n.hasPages {
		n.hasPages = false
		q.invalidatePages(n, 0, 0)
	}
	generation := n.generation
	var path *os.File
	q.unlocked(func() { backing, path, err = q.wbMount.registerBacking(q.kernel, wb) })
	wb.path = path
	if !q.commitBacking(n, backing, wb, !n.hasPages && n.generation == generation && wb.size == n.attr.Size) {
		q.dropWBInode(wb)
	}
	return err
}

func (q *request) attachDiskFile(n *inode) (err error) {
	var backing int32
	q.detach()
	q.unlocked(func() {
		if f, missing := q.config.Disk(n.handle); missing == nil { // otherwise the server reports the error
			backing, err = q.kernel.Back(f)
			_ = f.Close()
		}
	})
	q.commitBacking(n, backing, nil, n.pending == 0)
	return err
}

// commitBacking attaches a backing file that was registered without Client.mu, unless the file was used meanwhile. It
// reports whether it did.
func (q *request) commitBacking(n *inode, backing int32, wb *writeBackInode, unused bool) bool {
	if backing <= 0 || q.stopped() {
		return false
	}
	if !unused || n.opens > 0 || n.backing != 0 || q.checkSession() != 0 {
		_ = q.kernel.Unback(backing) // fails only when the mount is gone
		return false
	}
	// Take a reference: the kernel may forget the inode before the last pages of its write-back inode arrive.
	n.backing, n.wb, n.lookups = backing, wb, n.lookups+1
	q.saveInode(n)
	q.saveBacking(n)
	return true
}

// detachBacking removes the backing file once the file is closed in both mounts.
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

// pageCacheOf returns the FUSE connection and node ID under which the kernel caches the pages of a file.
func (c *Client) pageCacheOf(n *inode) (*fuse.Conn, uint64) {
	if n.wb != nil {
		return c.wbMount.conn, n.wb.id
	}
	return c.kernel, n.id
}
