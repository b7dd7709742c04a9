package client

import (
	"cmp"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

const (
	// executes is among the flags of an open for execve(2) (__FMODE_EXEC).
	executes = 0x20
	// busyTime is how long a file that another node has open is waited for before ETXTBSY: its kernel tells of a close
	// after the program has gone on.
	busyTime = time.Second
)

// open is an open file.
type open struct {
	handle uint64
	node   *node
	flags  uint32
	errors uint32  // of lateErrors, that it was told
	broken bool    // its locks were lost
	leased bool    // see limitOpenFiles
	owners []owner // who have locked through it
	heir   uint64  // the handle of its open file in the second mount, if it has one

	// Those of owners that wait for a lock now, and that wait for the end of all theirs and have not asked since.
	asking, leaving []owner
}

func writes(flags uint32) bool { return flags&unix.O_ACCMODE != unix.O_RDONLY }

func (n *node) use() (use rpc.Use) {
	for bit, count := range [...]int{n.opens, n.writers, n.runners, int(min(n.id, 1))} {
		if count > 0 {
			use |= rpc.Open << bit
		}
	}
	if n.onDisk() {
		use |= rpc.Executing
	}
	return use
}

// busy reports whether there is a use of a file of which this node's kernel does not know.
func (n *node) busy(use rpc.Use) bool {
	return n.others&use != 0 || use == rpc.Executing && n.onDisk()
}

func (o *open) count(by int) {
	n := o.node
	n.opens += by
	if writes(o.flags) {
		n.writers += by
	}
	if o.flags&unix.O_ACCMODE == unix.O_RDWR {
		n.mappers += by
		n.mapped = n.mapped && n.mappers > 0
	}
	if o.flags&unix.O_APPEND != 0 {
		n.appenders += by
	}
	if o.flags&executes != 0 {
		n.runners += by
	}
}

func (c *Client) addOpen(n *node, handle uint64, flags uint32) *open {
	o := c.opens[handle]
	if o == nil {
		o = (&open{handle: handle, node: n, flags: flags, errors: n.errors})
		if n.untold {
			o.errors--
		}
		o.count(1)
		c.opens[handle] = o
	}
	return o
}

// opened notes that the request opens a held file. Its number is the handle, so that it counts once if it comes again.
func (q *request) opened(n *node, flags uint32) fuse.Opened {
	q.keepOpen(q.addOpen(n, q.Unique, flags))
	if !writes(flags) && n.tracksReaders() {
		q.noteReader(n)
		q.invalidateAttr(n)
	}
	if n.twin != nil {
		n.paged, n.twin.opening[q.PID] = true, q.Unique
		q.recheck(n)
	}
	if n.hidesBlocks() {
		q.invalidateAttr(n)
	}
	if n.backing != 0 {
		q.status.Passed++
		return fuse.Opened{Handle: q.Unique, How: fuse.OpenPassthrough, Backing: n.backing}
	}
	if writes(flags) {
		return fuse.Opened{Handle: q.Unique, How: fuse.OpenKeepCache | fuse.OpenDirect}
	}
	return fuse.Opened{Handle: q.Unique, How: fuse.OpenKeepCache}
}

func (q *request) open(n *node) unix.Errno {
	flags, mode, conflict := q.OpenIn().Flags, token.Read, rpc.Use(0)
	if writes(flags) {
		mode, conflict = token.Write, rpc.Executing
	} else if flags&executes != 0 {
		conflict = rpc.Writing
	}
	e := q.holdForOpen(n, mode)
	if e == 0 {
		e = q.notBusy(n, mode, conflict)
	}
	if e == 0 {
		q.back(n, flags)
		e = cmp.Or(q.valid(), q.fit(n))
	}
	if e == 0 && n.twin != nil && flags&unix.O_ACCMODE == unix.O_RDWR { // mmap(2) keeps the pages of a twin
		e = q.beforeWritablePages(n, 0)
	}
	if q.over() {
		return ended
	}
	if e != 0 {
		q.retell(n)
		q.unback(n)
		return e
	}
	q.Opened(q.opened(n, flags))
	return 0
}

// notBusy is ETXTBSY if another node has a use of the one file that the request holds.
func (q *request) notBusy(n *node, mode token.Mode, use rpc.Use) (e unix.Errno) {
	for pause := time.Duration(0); n.busy(use) && e == 0; pause = 2*pause + time.Millisecond {
		if pause > busyTime/2+busyTime/4 {
			return unix.ETXTBSY
		}
		q.unpin()
		q.detach()
		q.sleep(nil, time.After(pause))
		if e = q.hold(n, mode); e == 0 {
			e = q.stat(n)
		}
	}
	return e
}

// flush is a close(2).
func (q *request) flush(n *node) unix.Errno {
	in := q.CloseIn()
	o := q.opens[in.Handle]
	if o != nil && writes(o.flags) {
		if q.writeBack(n) == ended { // who was killed meanwhile still loses his locks
			return ended
		}
	}
	if len(n.lockers) > 0 {
		if e := q.unlock(n, owner{Number: in.Owner}); e != 0 {
			return e
		}
	}
	if o != nil && writes(o.flags) {
		return n.lateError(o)
	}
	return 0
}

// lateErrors are those of changes whose programs had gone on. As with errseq_t of Linux, each open file is told once,
// by fsync(2) or close(2), and one that is opened later if nobody was.
type lateErrors struct {
	err    unix.Errno
	errors uint32 // counts them
	untold bool
}

func (l *lateErrors) fail(e unix.Errno) { l.err, l.errors, l.untold = e, l.errors+1, true }

// lateError is what an open file has not been told. A directory has none.
func (l *lateErrors) lateError(o *open) unix.Errno {
	if o == nil && !l.untold || o != nil && o.errors == l.errors {
		return 0
	}
	l.untold = false
	if o != nil {
		o.errors = l.errors
	}
	return l.err
}

// release is the last close of an open file, after its last mapping is gone.
func (q *request) release(n *node) unix.Errno {
	o := q.opens[q.CloseIn().Handle]
	if o == nil {
		return 0
	}
	q.bequeath(o)
	if e := q.unlockClosed(o); e != 0 {
		return e
	}
	o.count(-1)
	q.endMapping(n)
	if n.opens == 0 {
		n.readers, n.extending = nil, false
	}
	delete(q.opens, o.handle)
	delete(n.lockers, o)
	q.unkeep(keyOpen, o.handle, "")
	if writes(o.flags) && !q.onSecond() {
		q.post(n.placed(&rpc.Request{Op: rpc.Closed, File: n.handle}))
	}
	q.unback(n)
	q.retell(n)
	return 0
}

// retell tells the server of a use that has ended, if it was told of it.
func (c *Client) retell(n *node) {
	if n.told&^n.use() != 0 {
		n.told &= n.use()
		// All of the token is kept, also of one that is under way.
		c.post(&rpc.Request{Op: rpc.Release, File: n.handle, Token: token.Write, Use: n.told})
	}
}
