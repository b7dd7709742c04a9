package client

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

const (
	// barrierTimeout is how long a request waits at a dentry barrier before it fails, if it is unknown whether the
	// caller holds the directory lock. That happens when kernel stacks are unusable or the thread is outside this PID
	// namespace.
	barrierTimeout = 250 * time.Millisecond
	// dirMoveTimeout is how long a lookup is repeated while renames keep the kernel from moving a directory.
	dirMoveTimeout = 5 * time.Second
)

// dentryBarrier tracks a directory's stale kernel dentries and blocks path lookups until they are invalidated.
// Invalidation takes the kernel's directory lock, whose holder may be waiting for the token. It therefore runs in its
// own goroutine, and blocks only requests that are about to use a name and hold no lock.
type dentryBarrier struct {
	stale                  map[string]staleDentry // by name; "." is the listing
	markedSeq, repairedSeq uint64                 // sequence numbers of stale entries
	changed                notifier
	locationUnknown        bool // see relocateMissed
	removalNotified        bool // the kernel knows of the removal, or cannot be notified
}

type staleDentry struct {
	seq       uint64
	flags     staleFlags
	displaced rpc.Handle // the directory that the kernel has under the name
}

type staleFlags uint8

const (
	staleNegative staleFlags = 1 << iota
	stalePositive
	// staleParent marks a directory that the kernel caches under another parent. The kernel moves it at the next
	// lookup, but cannot while any rename is running. Renaming the directory itself fails for that reason, and is
	// retried once.
	staleParent
	dirMoved   // on ".": another node may have moved the directory
	dirRemoved // on ".": another node has removed the directory
)

func (b *dentryBarrier) closed() bool { return b.repairedSeq < b.markedSeq }

// markStale records a stale dentry, and closes the barrier of d until the dentry is repaired.
func (c *Client) markStale(d *inode, name string, kind staleFlags) {
	if d.id == 0 {
		return
	}
	b := &d.dir.dentryBarrier
	if kind != staleParent && name != "." {
		c.saveState(stateKey(keyName, d.id, name), []byte(unknownHandle))
	}
	if !b.closed() {
		b.stale = map[string]staleDentry{}
		c.goLocked(func() { c.repairDentries(d) })
	}
	b.markedSeq++
	b.stale[name] = staleDentry{b.markedSeq, b.stale[name].flags | kind, b.stale[name].displaced}
	c.invalidateAttr(d)
}

// markDisplaced records that the kernel caches file under a name that no longer refers to it.
func (c *Client) markDisplaced(d *inode, name string, file rpc.Handle) {
	c.markStale(d, name, stalePositive)
	if f, marked := d.dir.stale[name]; marked && c.cachedDir(file) != nil {
		f.displaced = file
		d.dir.stale[name] = f
	}
}

// repairDentries repairs the stale dentries of d until none is left.
func (c *Client) repairDentries(d *inode) {
	b := &d.dir.dentryBarrier
	for b.closed() && !c.stopped() {
		marked, removed := b.markedSeq, false
		for name, f := range b.stale {
			c.repairDentry(d, name)
			if c.stopped() {
				return
			}
			if b.stale[name].seq != f.seq {
				continue
			}
			removed = removed || f.flags&dirRemoved != 0
			delete(b.stale, name)
			if !d.dir.names[name].inKernel {
				c.deleteState(keyName, d.id, name)
			}
		}
		if removed { // last, because the kernel must have no dentries in the directory
			c.notifyRemoved(d)
		}
		b.repairedSeq = marked
		b.changed.wake()
	}
}

func (c *Client) repairDentry(d *inode, name string) {
	if f := d.dir.stale[name]; f.flags&dirMoved != 0 {
		defer c.lockRelocation()()
		c.relocate(d)
	} else if f.displaced != "" || c.cachedDir(d.dir.names[name].file) != nil {
		defer c.lockRelocation()()
		c.relocate(c.cachedDir(f.displaced))
	}
	if c.stopped() {
		return
	}
	id, kernel, flags := d.id, c.kernel, d.dir.stale[name].flags
	if e := d.dir.names[name]; flags&stalePositive != 0 && e.inKernel && c.cachedDir(e.file) != nil {
		// A lookup, such as that of an earlier repair, has brought the right directory, whose mounts must stay.
		flags = flags&^stalePositive | staleNegative
	}
	c.mu.Unlock()
	// These fail only when the mount is gone.
	switch {
	case name == ".": // the holder of the directory lock may still be adding to the old listing
		_, _ = kernel.Expire(id, name), kernel.Invalidate(id, true)
	case flags&stalePositive != 0:
		_ = kernel.InvalidateEntry(id, name)
	case flags&staleNegative != 0: // the file may since have been created locally, and be open
		_ = kernel.Expire(id, name)
	}
	c.mu.Lock()
	if flags&staleParent != 0 {
		c.withInodeFD(d, func(fd int) { c.forceLookup(fd, name) })
	}
}

// forceLookup makes the kernel look up the name of a directory, which moves the directory's dentry there. It reports
// whether the name was found. The caller must not hold Client.mu.
func (c *Client) forceLookup(dir int, name string) bool {
	var err error
	began := time.Now()
	c.poll(func() bool {
		err = unix.Statx(dir, name, unix.AT_SYMLINK_NOFOLLOW|unix.AT_STATX_DONT_SYNC, 0, &unix.Statx_t{})
		return !errors.Is(err, unix.ESTALE) || time.Since(began) > dirMoveTimeout
	})
	return err == nil
}

// awaitBarrier is called before replying with a directory's attributes. It waits until the dentries that are stale now
// have been repaired, unless the caller may hold the lock that the repair needs. Only the caller's kernel stack shows
// that.
func (q *request) awaitBarrier(d *inode) (e unix.Errno) {
	b := &d.dir.dentryBarrier
	if d.isRemovedDir() && !b.removalNotified {
		b.removalNotified = true
		q.markStale(d, ".", dirRemoved)
	}
	q.checkLocation(d)
	marked := b.markedSeq
	if !b.closed() || q.ownThreads[q.PID] {
		return 0
	}
	for !q.probed && e == 0 {
		e = q.wait(q.changed.next())
	}
	var stack kernelStack
	if q.detach(); q.stacksUsable.Load() {
		q.unlocked(func() { stack = q.callerStack(q.PID) })
	}
	for timeout := time.After(barrierTimeout); b.repairedSeq < marked && e == 0 && !q.stopped(); {
		switch {
		case stack.has(walkSymbol, openSymbol):
			e = q.wait(b.changed.next())
		case stack.has(fuseSymbols):
			return 0
		case !q.sleep(b.changed.next(), timeout):
			e = unix.ESTALE // the kernel releases its locks and tries once more
		}
	}
	return e
}
