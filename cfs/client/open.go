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
	fmodeExec = 0x20
	// busyTime is how long a file that another node has open is waited for before ETXTBSY: its kernel tells of a close
	// after the program has gone on.
	busyTimeout = time.Second
)

// open is an open file.
type openFile struct {
	handle    uint64
	inode     *inode
	flags     uint32
	errSeq    uint32      // of lateErrors, that it was told
	locksLost bool        // its locks were lost
	leased    bool        // see limitOpenFiles
	owners    []lockOwner // who have locked through it
	wbHandle  uint64      // the handle of its open file in the second mount, if it has one

	// Those of owners that wait for a lock now, and that wait for the end of all theirs and have not asked since.
	locking, unlocking []lockOwner
}

func opensForWrite(flags uint32) bool { return flags&unix.O_ACCMODE != unix.O_RDONLY }

func (n *inode) use() (use rpc.Use) {
	for bit, count := range [...]int{n.opens, n.writers, n.executors, int(min(n.id, 1))} {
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
func (n *inode) busy(use rpc.Use) bool {
	return n.others&use != 0 || use == rpc.Executing && n.onDisk()
}

func (o *openFile) count(by int) {
	n := o.inode
	n.opens += by
	if opensForWrite(o.flags) {
		n.writers += by
	}
	if o.flags&unix.O_ACCMODE == unix.O_RDWR {
		n.mappers += by
		n.mapped = n.mapped && n.mappers > 0
	}
	if o.flags&unix.O_APPEND != 0 {
		n.appenders += by
	}
	if o.flags&fmodeExec != 0 {
		n.executors += by
	}
}

func (c *Client) addOpen(n *inode, handle uint64, flags uint32) *openFile {
	o := c.opens[handle]
	if o == nil {
		o = (&openFile{handle: handle, inode: n, flags: flags, errSeq: n.errSeq})
		if n.unreported {
			o.errSeq--
		}
		o.count(1)
		c.opens[handle] = o
	}
	return o
}

// opened notes that the request opens a held file. Its number is the handle, so that it counts once if it comes again.
func (q *request) registerOpen(n *inode, flags uint32) fuse.Opened {
	q.saveOpen(q.addOpen(n, q.Unique, flags))
	if !opensForWrite(flags) && n.tracksReaders() {
		q.noteReader(n)
		q.invalidateAttr(n)
	}
	if n.wb != nil {
		n.hasPages, n.wb.opening[q.PID] = true, q.Unique
		q.invalidateWBAttr(n)
	}
	if n.hidesBlocks() {
		q.invalidateAttr(n)
	}
	if n.backing != 0 {
		q.status.Passed++
		return fuse.Opened{Handle: q.Unique, How: fuse.OpenPassthrough, Backing: n.backing}
	}
	if opensForWrite(flags) {
		return fuse.Opened{Handle: q.Unique, How: fuse.OpenKeepCache | fuse.OpenDirect}
	}
	return fuse.Opened{Handle: q.Unique, How: fuse.OpenKeepCache}
}

func (q *request) open(n *inode) unix.Errno {
	flags, mode, conflict := q.OpenIn().Flags, token.Read, rpc.Use(0)
	if opensForWrite(flags) {
		mode, conflict = token.Write, rpc.Executing
	} else if flags&fmodeExec != 0 {
		conflict = rpc.Writing
	}
	e := q.holdForOpen(n, mode)
	if e == 0 {
		e = q.checkNotBusy(n, mode, conflict)
	}
	if e == 0 {
		q.attachBacking(n, flags)
		e = cmp.Or(q.checkSession(), q.syncWBSize(n))
	}
	if e == 0 && n.wb != nil && flags&unix.O_ACCMODE == unix.O_RDWR { // mmap(2) keeps the pages of a twin
		e = q.beforeWritablePages(n, 0)
	}
	if q.stopped() {
		return errStopped
	}
	if e != 0 {
		q.reportUse(n)
		q.detachBacking(n)
		return e
	}
	q.Opened(q.registerOpen(n, flags))
	return 0
}

// notBusy is ETXTBSY if another node has a use of the one file that the request holds.
func (q *request) checkNotBusy(n *inode, mode token.Mode, use rpc.Use) (e unix.Errno) {
	for pause := time.Duration(0); n.busy(use) && e == 0; pause = 2*pause + time.Millisecond {
		if pause > busyTimeout/2+busyTimeout/4 {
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
func (q *request) flush(n *inode) unix.Errno {
	in := q.CloseIn()
	o := q.opens[in.Handle]
	if o != nil && opensForWrite(o.flags) {
		if q.writeBack(n) == errStopped { // who was killed meanwhile still loses his locks
			return errStopped
		}
	}
	if len(n.lockers) > 0 {
		if e := q.unlock(n, lockOwner{Number: in.Owner}); e != 0 {
			return e
		}
	}
	if o != nil && opensForWrite(o.flags) {
		return n.takeError(o)
	}
	return 0
}

// lateErrors are those of changes whose programs had gone on. As with errseq_t of Linux, each open file is told once,
// by fsync(2) or close(2), and one that is opened later if nobody was.
type asyncErrors struct {
	err        unix.Errno
	errSeq     uint32 // counts them
	unreported bool
}

func (l *asyncErrors) fail(e unix.Errno) { l.err, l.errSeq, l.unreported = e, l.errSeq+1, true }

// lateError is what an open file has not been told. A directory has none.
func (l *asyncErrors) takeError(o *openFile) unix.Errno {
	if o == nil && !l.unreported || o != nil && o.errSeq == l.errSeq {
		return 0
	}
	l.unreported = false
	if o != nil {
		o.errSeq = l.errSeq
	}
	return l.err
}

// release is the last close of an open file, after its last mapping is gone.
func (q *request) release(n *inode) unix.Errno {
	o := q.opens[q.CloseIn().Handle]
	if o == nil {
		return 0
	}
	q.transferLocks(o)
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
	q.deleteState(keyOpen, o.handle, "")
	if opensForWrite(o.flags) && !q.onWBMount() {
		q.sendBatched(n.withLocation(&rpc.Request{Op: rpc.Closed, File: n.handle}))
	}
	q.detachBacking(n)
	q.reportUse(n)
	return 0
}

// retell tells the server of a use that has ended, if it was told of it.
func (c *Client) reportUse(n *inode) {
	if n.reportedUse&^n.use() != 0 {
		n.reportedUse &= n.use()
		// All of the token is kept, also of one that is under way.
		c.sendBatched(&rpc.Request{Op: rpc.Release, File: n.handle, Token: token.Write, Use: n.reportedUse})
	}
}
