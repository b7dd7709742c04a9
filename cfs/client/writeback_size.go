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

// truncateTwin is the one way to tell a size to a write-back cache. It lets go of Client.mu, and waits for the pages
// that are being read.
func (c *Client) truncateWB(n *inode, size uint64) {
	wb := n.wb
	wb.size = size
	defer n.allowBypass()()
	c.unlocked(func() { _ = unix.Truncate(c.wbMount.path(wb), int64(size)) }) // fails only when the mount is gone
}

// fit gives the twin of a held file its size, if it has a twin.
func (q *request) syncWBSize(n *inode) (e unix.Errno) {
	for wb := n.wb; wb != nil && n.wb == wb && !wb.sizeSynced && e == 0; e = cmp.Or(e, q.checkSession()) {
		switch {
		case n.resizing && !wb.resizing: // see heardGrowth
			e = q.awaitResize(n)
		case !wb.resizing && wb.size == n.attr.Size:
			wb.sizeSynced = true
			q.saveInode(n)
		case !wb.resizing:
			q.startWBResize(n)
		case q.Op == fuse.Read: // whose pages truncating waits for, once it has set the size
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

// awaitSize waits, without Client.mu, until the kernel has the new size of a twin. It fails with EIO after settleTime:
// the caller may hold the lock that truncating needs.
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

// cut is called before a held file is truncated: no page of its twin may come afterwards, and make it longer again.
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

// refit is fit for a file whose size the request may have changed. No write(2) runs: the caller has its lock.
func (q *request) resyncWBSize(n *inode) {
	if n.wb == nil || q.checkSession() != 0 || q.stopped() {
		return
	}
	n.wb.sizeSynced = false
	if q.syncWBSize(n) != 0 {
		q.revoke(n, token.None)
	}
}
