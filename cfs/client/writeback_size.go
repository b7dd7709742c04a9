package client

import (
	"cmp"
	"math"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/token"
	"ssi/internal/fuse"
)

const unknownSize = math.MaxUint64

// truncateWB truncates a write-back inode, which is the only way to set a size under a write-back cache. It releases
// Client.mu and waits for pages that are being read.
func (c *Client) truncateWB(n *inode, size uint64) {
	wb := n.wb
	wb.size = size
	defer n.allowBypass()()
	c.unlocked(func() { _ = unix.Truncate(c.wbMount.path(wb), int64(size)) }) // fails only when the mount is gone
}

// syncWBSize gives the write-back inode of a held file, if there is one, the file's size.
func (q *request) syncWBSize(n *inode) (e unix.Errno) {
	for wb := n.wb; wb != nil && n.wb == wb && !wb.sizeSynced && e == 0; e = cmp.Or(e, q.checkSession()) {
		switch {
		case n.resizing && !wb.resizing: // see handleGrowth
			e = q.awaitResize(n)
		case !wb.resizing && wb.size == n.attr.Size:
			wb.sizeSynced = true
			q.saveInode(n)
		case !wb.resizing:
			q.startWBResize(n)
		case q.Op == fuse.Read: // the truncation sets the size, then waits for this read's pages
			return cmp.Or(q.awaitWBSize(wb), q.checkSession())
		default:
			e = q.wait(n.changed.next())
		}
	}
	return e
}

func (c *Client) startWBResize(n *inode) {
	wb, size := n.wb, n.attr.Size
	wb.size, wb.resizing = size, true
	n.pins++
	c.goLocked(func() {
		if n.wb == wb {
			c.truncateWB(n, size)
		}
		wb.resizing = false
		n.pins--
		n.changed.wake()
	})
}

// awaitWBSize waits, without Client.mu, until the kernel has the new size of wb. It fails with EIO after
// attrRetryTimeout, because the caller may hold the lock that the truncation needs.
func (q *request) awaitWBSize(wb *writeBackInode) unix.Errno {
	began, e := time.Now(), unix.EIO
	q.detach()
	q.unlocked(func() {
		q.poll(func() bool {
			cached, err := cachedSize(unix.AT_FDCWD, q.wbMount.path(wb))
			q.mu.Lock()
			defer q.mu.Unlock()
			if err == nil && cached == wb.size || !wb.resizing {
				e = 0
			}
			return e == 0 || time.Since(began) > attrRetryTimeout
		})
	})
	if q.stopped() {
		return errStopped
	}
	return e
}

// shrinkWB truncates the write-back inode before a held file is truncated, so that a later write-back cannot extend
// the file again.
func (q *request) shrinkWB(n *inode, size uint64) unix.Errno {
	if e := q.syncWBSize(n); e != 0 || n.wb == nil || size >= n.wb.size {
		return e
	}
	q.detach()
	q.truncateWB(n, size)
	if q.stopped() {
		return errStopped
	}
	return 0
}

// resyncWBSize repeats syncWBSize after the request may have changed the size. No write(2) is running, because the
// caller holds the inode lock.
func (q *request) resyncWBSize(n *inode) {
	if n.wb == nil || q.checkSession() != 0 || q.stopped() {
		return
	}
	n.wb.sizeSynced = false
	if q.syncWBSize(n) != 0 {
		q.revoke(n, token.None)
	}
}
