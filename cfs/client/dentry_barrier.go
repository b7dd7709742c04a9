package client

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

const (
	// blindTime is how long a request waits at a gate if its caller may or may not hold the directory's lock: the
	// kernel's stacks are unusable, or the thread is in no PID namespace of this process. Then it fails.
	barrierTimeout = 250 * time.Millisecond
	// moveTime is how long a lookup is repeated while renames keep the kernel from moving a directory.
	dirMoveTimeout = 5 * time.Second
)

// gate is what the kernel has wrong of a directory. Mending it takes the kernel's lock of the directory, and the
// holder of that may be waiting for the token. So it is done beside all requests, and those wait for it that are about
// to use a name and hold no lock.
type dentryBarrier struct {
	stale                  map[string]staleDentry // by name; "." is the listing
	markedSeq, repairedSeq uint64                 // count the faults
	changed                notifier
	locationUnknown        bool // see relocateMissed
	removalNotified        bool // the kernel knows that it is removed, or cannot be told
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
	// moved is a directory that the kernel has in another parent. It moves it at the next lookup, but cannot while
	// anybody renames; a rename of it fails for that very reason, and is tried once more.
	staleParent
	dirMoved   // of ".": another node may have moved the directory
	dirRemoved // of ".": another node has removed the directory
)

func (b *dentryBarrier) closed() bool { return b.repairedSeq < b.markedSeq }

// wrong notes a fault, and closes the gate of its directory until it is mended.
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

// displace notes that the kernel has a file under a name that no longer leads to it.
func (c *Client) markDisplaced(d *inode, name string, file rpc.Handle) {
	c.markStale(d, name, stalePositive)
	if f, marked := d.dir.stale[name]; marked && c.cachedDir(file) != nil {
		f.displaced = file
		d.dir.stale[name] = f
	}
}

// mend mends the faults of a directory until it has none.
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
		if removed { // last: the kernel must have no name in it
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
	c.mu.Unlock()
	// These fail only when the mount is gone.
	switch {
	case name == ".": // who holds the lock may still be adding to the old listing
		_, _ = kernel.Expire(id, name), kernel.Invalidate(id, true)
	case flags&stalePositive != 0:
		_ = kernel.InvalidateEntry(id, name)
	case flags&staleNegative != 0: // it may have been made here since, and be open
		_ = kernel.Expire(id, name)
	}
	c.mu.Lock()
	if flags&staleParent != 0 {
		c.withInodeFD(d, func(fd int) { c.forceLookup(fd, name) })
	}
}

// lookUp has the kernel look up the name of a directory, and move the directory there. It reports whether the name was
// found. It is called without Client.mu.
func (c *Client) forceLookup(dir int, name string) bool {
	var err error
	began := time.Now()
	c.poll(func() bool {
		err = unix.Statx(dir, name, unix.AT_SYMLINK_NOFOLLOW|unix.AT_STATX_DONT_SYNC, 0, &unix.Statx_t{})
		return !errors.Is(err, unix.ESTALE) || time.Since(began) > dirMoveTimeout
	})
	return err == nil
}

// pass is called before the attributes of a directory are told. It waits until the faults are mended that are known
// now, unless the caller may hold the lock that this takes. Only its stack tells that.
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
