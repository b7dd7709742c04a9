package client

import (
	"cmp"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// settleTime is how long a request retries while the kernel discards the attributes that it is given. Then it fails.
const settleTime = 30 * time.Second

// shrinkTime is how long a read and a resize can wait for each other, as they do if the kernel's size rises again
// while it drops the pages. Then the read fails. The kernel repeats a failed readahead.
const shrinkTime = 2 * time.Second

// sizeState tracks the kernel's idea of the size of a file. Page faults, splice(2) and appends use it without asking.
//
// An answer that changes the size makes its receiver zero the page cache beyond that size, at some later time
// (fuse_change_attributes_i in fs/fuse/inode.c). So programs are answered with the size that the kernel has, and only
// the client's own threads change it.
type sizeState struct {
	sizeStale   bool   // the kernel's size may differ from attr.Size
	sizeHidden  bool   // a write has extended the file, but the old last page may still be cached
	shownSize   uint64 // what the kernel is told in these two states
	resizing    bool   // a goroutine is changing the kernel's size
	extending   bool   // the thread lastCaller has extended the file, and may not have updated the kernel's size
	overshot    bool   // that thread may be about to overwrite the kernel's size
	truncating  bool   // a Setattr of the size is recorded but not answered
	truncated   bool   // it is answered, and sizeStale only waits for its caller
	truncations uint32 // counts them
	endMoved    bool   // a write may have taken an outdated size as its offset

	shrinking time.Time // since when resize waits for the kernel to lower the size; zero if it does not
}

// doubtSize notes that the size is about to change without the kernel's knowledge.
func (n *node) doubtSize() {
	if n.id == 0 || rpc.Type(n.handle) != unix.S_IFREG {
		return
	}
	if !n.sizeStale && !n.sizeHidden {
		n.shownSize = n.attr.Size
	}
	n.sizeStale, n.truncated = true, false
}

// shownAttr returns the attributes for an answer to the kernel.
func (n *node) shownAttr() fuse.Attr {
	a := fuseAttr(&n.attr)
	if n.sizeStale || n.sizeHidden {
		a.Size = n.shownSize
	}
	if n.hidesBlocks() {
		a.Blocks = 1
	}
	return a
}

// cachedSize returns the size that the kernel has for a path, without causing a request.
func cachedSize(dir int, path string) (uint64, error) {
	var x unix.Statx_t
	err := unix.Statx(dir, path, unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_SIZE, &x)
	return x.Size, err
}

// kernelSize returns the size that the kernel has, or attr.Size if it lacks the inode. It releases Client.mu.
func (c *Client) kernelSize(n *node) uint64 {
	size, err := uint64(0), error(unix.ESTALE)
	if c.look(n, func(fd int) { size, err = cachedSize(fd, "") }); err != nil {
		return n.attr.Size
	}
	return size
}

// inFlux reports whether the kernel's size of an open file may differ from that of shownAttr. Answers must then carry
// kernelSize. The kernel discards it if the size changes again.
func (n *node) inFlux() bool { return n.opens > 0 && (n.resizing || n.extending || n.sizeStale) }

// extendKernel raises the kernel's size in both mounts, and returns that of the first. It waits for no lock of the
// kernel, and so needs no token. It releases Client.mu.
func (c *Client) extendKernel(n *node, size uint64) (has uint64) {
	extend := func(kernel *fuse.Conn, id uint64, dir int, path string) {
		var err error
		if has, err = cachedSize(dir, path); err != nil || has >= size {
			return
		}
		var returned atomic.Bool
		c.jobs.Go(func() {
			_ = kernel.Extend(id, size) // the size shows whether it has worked
			returned.Store(true)
		})
		c.poll(func() bool {
			last := returned.Load()
			has, err = cachedSize(dir, path)
			return last || err != nil || has >= size
		})
	}
	if t := n.twin; t != nil && n.token == token.None { // with a token, fit does it
		t.size = max(t.size, size)
		c.outside(func() { extend(c.second.conn, t.id, unix.AT_FDCWD, c.second.path(t)) })
	}
	id := n.id
	has = size
	c.look(n, func(fd int) { extend(c.kernel, id, fd, "") })
	return has
}

// awaitResize waits until no goroutine changes the kernel's size.
func (q *request) awaitResize(n *node) (e unix.Errno) {
	for n.resizing && e == 0 {
		e = q.wait(n.changed.next())
	}
	return e
}

// showSize gives the kernel the size of a held file. It returns again if the kernel discards the size, as it does
// during a truncate(2) that may be waiting for the token.
func (q *request) showSize(n *node) unix.Errno {
	for started, refusals := false, n.refusals; n.sizeStale || n.resizing; {
		q.detach()
		switch {
		case q.over():
			return ended
		case !n.resizing && started:
			return q.retrySoon()
		case !n.resizing:
			started, n.resizing = true, true
			n.pins++
			n.suspectLateWrite()
			q.start(func() { q.resize(n) })
		case q.Op != fuse.Read:
			if e := q.awaitResize(n); e != 0 {
				return e
			}
		case n.refusals != refusals:
			return unix.EIO
		case !n.overshot && q.kernelSize(n) == n.attr.Size: // resize may now wait for the pages of this read
			return q.valid()
		case !n.shrinking.IsZero() && time.Since(n.shrinking) > shrinkTime:
			return unix.EIO
		default:
			q.outside(func() { nap(20 * time.Microsecond) })
		}
	}
	return q.valid()
}

// retrySoon releases the request's tokens and has it start again, until settleTime has passed.
func (q *request) retrySoon() unix.Errno {
	if q.firstRetry.IsZero() || !q.serving {
		q.firstRetry = time.Now()
	} else if time.Since(q.firstRetry) > settleTime {
		q.config.Log.Warn("the kernel does not accept the attributes of a file", "op", "cfs", "mount", q.config.Name)
		return unix.EIO
	}
	q.unpin()
	q.sleep(nil, time.After(time.Millisecond))
	return again
}

// resize makes one attempt to give the kernel the size of a file, and releases the pin that showSize took for it.
func (c *Client) resize(n *node) {
	defer c.unpinNode(n)
	defer n.tolerate()()
	caller := n.lastCaller
	if n.wrongSize != 0 {
		c.awaitOvershoot(n)
	}
	if n.overshot {
		c.outside(func() { c.awaitProgress([]uint32{caller}) })
	}
	n.overshot = false
	size := n.attr.Size
	has := c.extendKernel(n, size)
	if n.shownSize = size; has != size {
		n.shrinking = time.Now()
		c.look(n, func(fd int) {
			const flags = unix.AT_EMPTY_PATH | unix.AT_STATX_FORCE_SYNC
			if unix.Statx(fd, "", flags, unix.STATX_SIZE, &unix.Statx_t{}) == nil {
				has, _ = cachedSize(fd, "")
			}
		})
		n.shrinking = time.Time{}
	}
	// Buffered writes extend a twin ahead of attr.Size.
	n.sizeStale = n.overshot || n.twin == nil && (has != size || size != n.attr.Size)
	n.shownSize, n.resizing, n.truncated = has, false, n.truncated && n.overshot
	n.changed.wake()
}

// publishSize waits until the other nodes that have a held file open know that it has grown.
func (q *request) publishSize(n *node) unix.Errno {
	if n.others&rpc.Open == 0 || !q.features.Has(rpc.Sharing) {
		return 0
	}
	_, e := q.call(&rpc.Request{Op: rpc.Grown, File: n.handle}, n.noteOthers)
	return afterChange(e)
}

// noteOthers takes from an answer how other nodes use the file.
func (n *node) noteOthers(reply *rpc.Reply) {
	if len(reply.Entries) > 0 {
		n.others = reply.Entries[0].Others
	}
}

// afterChange is the error for a request whose change is recorded, and which therefore must not start again.
func afterChange(errors ...unix.Errno) unix.Errno {
	if e := cmp.Or(errors...); e != again {
		return e
	}
	return unix.EIO
}

// sleepWhileResizing is awaitResize outside of a request.
func (c *Client) sleepWhileResizing(n *node) {
	for n.resizing && !c.over() {
		c.sleep(n.changed.next(), nil)
	}
}

// heardGrowth gives the kernel the size to which another node has extended a file. It releases Client.mu.
func (c *Client) heardGrowth(n *node, size uint64) {
	if c.sleepWhileResizing(n); n.token == token.None && n.opens > 0 {
		n.doubtSize()
		n.resizing, n.endMoved = true, true
		n.shownSize, n.resizing = c.extendKernel(n, size), false
		n.changed.wake()
	}
}
