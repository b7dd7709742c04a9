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
func (c *Client) truncateTwin(n *node, size uint64) {
	t := n.twin
	t.size = size
	defer n.tolerate()()
	c.outside(func() { _ = unix.Truncate(c.second.path(t), int64(size)) }) // fails only when the mount is gone
}

// fit gives the twin of a held file its size, if it has a twin.
func (q *request) fit(n *node) (e unix.Errno) {
	for t := n.twin; t != nil && n.twin == t && !t.fitted && e == 0; e = cmp.Or(e, q.valid()) {
		switch {
		case n.resizing && !t.fitting: // see heardGrowth
			e = q.awaitResize(n)
		case !t.fitting && t.size == n.attr.Size:
			t.fitted = true
			q.keepNode(n)
		case !t.fitting:
			q.beginFit(n)
		case q.Op == fuse.Read: // whose pages truncating waits for, once it has set the size
			return cmp.Or(q.awaitSize(t), q.valid())
		default:
			e = q.wait(n.changed.next())
		}
	}
	return e
}

func (c *Client) beginFit(n *node) {
	t, size := n.twin, n.attr.Size
	t.size, t.fitting = size, true
	n.pins++
	c.start(func() {
		if n.twin == t {
			c.truncateTwin(n, size)
		}
		t.fitting = false
		n.pins--
		n.changed.wake()
	})
}

// awaitSize waits, without Client.mu, until the kernel has the new size of a twin. It fails with EIO after settleTime:
// the caller may hold the lock that truncating needs.
func (q *request) awaitSize(t *twin) unix.Errno {
	began, e := time.Now(), unix.EIO
	q.detach()
	q.outside(func() {
		q.poll(func() bool {
			has, err := cachedSize(unix.AT_FDCWD, q.second.path(t))
			q.mu.Lock()
			defer q.mu.Unlock()
			if err == nil && has == t.size || !t.fitting {
				e = 0
			}
			return e == 0 || time.Since(began) > settleTime
		})
	})
	if q.over() {
		return ended
	}
	return e
}

// cut is called before a held file is truncated: no page of its twin may come afterwards, and make it longer again.
func (q *request) cut(n *node, size uint64) unix.Errno {
	if e := q.fit(n); e != 0 || n.twin == nil || size >= n.twin.size {
		return e
	}
	q.detach()
	q.truncateTwin(n, size)
	if q.over() {
		return ended
	}
	return 0
}

// refit is fit for a file whose size the request may have changed. No write(2) runs: the caller has its lock.
func (q *request) refit(n *node) {
	if n.twin == nil || q.valid() != 0 || q.over() {
		return
	}
	n.twin.fitted = false
	if q.fit(n) != 0 {
		q.revoke(n, token.None)
	}
}
