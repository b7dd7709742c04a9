package client

import (
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/fuse"
)

// Errors that the kernel is not told.
const (
	errRestart = unix.ERESTART  // the session was lost under a request, which begins anew
	errStopped = unix.ESHUTDOWN // Run ends
)

// forever is the longest that the kernel is let believe anything.
const forever = 100 * 365 * 24 * time.Hour

// request is one of the kernel. Its methods are called with Client.mu, and those that wait let go of it meanwhile.
type request struct {
	*Client
	*fuse.Request
	startSession uint64 // the session in which it did
	lockEpoch    uint64 // one more than the Group.epoch that checkLocks saw; 0: not checked
	pinned       []*inode
	recorded     []*change
	priorChange  *change
	waitingSince time.Time // when it first waited
	abandoned    chan struct{}
	firstRetry   time.Time // see retrySoon
	awaited      *inode    // whose token it waits for
	hookCalled   bool      // Config.Hook
}

// handle answers a request.
func (c *Client) handle(r *fuse.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.Op == fuse.Retrieved {
		if c.handleRetrieved(r.Unique); r.Unique == resendEndTag && c.resent != nil {
			c.endResent()
		}
		return
	}
	q := &request{Client: c, Request: r}
	if c.resent != nil {
		q.priorChange = c.resent[r.Unique]
		if q.priorChange != nil {
			q.priorChange.awaited = true
			q.restoreOverlay()
		} else if !r.Resent && !q.onWBMount() {
			c.endResent()
		}
	}
	e := errRestart
	for e == errRestart {
		q.startSession = c.session
		e = q.answer()
		q.unpin()
		if e == errRestart && q.killed() { // as a fence does: its work may be another node's by now
			e = unix.EINTR
		}
	}
	if e == errStopped {
		if c.config.Keeper != nil && !c.left {
			return // the next process does
		}
		e = unix.ENOTCONN
	}
	r.Error(e) // unless it is answered
	for _, ch := range q.recorded {
		ch.held = false
	}
	if len(q.recorded) > 0 && !c.stopped() {
		c.trimLog()
	}
	c.countRequest(q)
}

// answer answers the request, or returns the error to answer with; 0 is one for requests that tell nothing else.
func (q *request) answer() unix.Errno {
	for !q.helloAnswered || q.stopped() {
		if e := q.wait(q.changed.next()); e != 0 {
			return e
		}
	}
	if e := q.admitRequest(); e != 0 {
		return e
	}
	if q.onWBMount() {
		return q.answerWBMount()
	}
	if q.isControlRequest() {
		return q.answerControl()
	}
	n := q.inodes[q.Node]
	if n != nil {
		q.noteCaller(n)
	}
	if q.Op == fuse.Lookup && n != nil && q.answerTempName(n) { // also of the thread that echoes
		return 0
	}
	if q.UID == 0 && q.GID == replayGID && q.Op != fuse.Getxattr || q.Node >= syntheticBase {
		return q.simulate(n)
	} else if n == nil {
		return unix.ESTALE
	}
	n.instantiating = n.instantiating && q.ownThreads[q.PID]
	switch q.Op {
	case fuse.Lookup:
		return q.lookup(n)
	case fuse.Readdir:
		return q.readdir(n)
	case fuse.Getattr:
		return q.getattr(n)
	case fuse.Setattr:
		return q.setattr(n)
	case fuse.Readlink:
		return q.readlink(n)
	case fuse.Create, fuse.Tmpfile, fuse.Mknod, fuse.Mkdir, fuse.Symlink:
		return q.create(n)
	case fuse.Link:
		return q.hardlink(n)
	case fuse.Unlink, fuse.Rmdir:
		return q.unlink(n)
	case fuse.Rename, fuse.Rename2:
		return q.rename(n)
	case fuse.Open:
		return q.open(n)
	case fuse.Flush:
		return q.flush(n)
	case fuse.Release:
		return q.release(n)
	case fuse.Read:
		return q.read(n)
	case fuse.Write:
		return q.write(n)
	case fuse.Fallocate:
		return q.fallocate(n)
	case fuse.Lseek:
		return q.seek(n)
	case fuse.Fsync, fuse.Fsyncdir:
		if e := q.writeBack(n); e != 0 {
			return e
		}
		return q.fsync(n, q.CloseIn().Handle, q.CloseIn().Flags)
	case fuse.Getxattr, fuse.Listxattr:
		return q.getxattr(n)
	case fuse.Setxattr, fuse.Removexattr:
		return q.setxattr(n)
	case fuse.Getlk, fuse.Setlk, fuse.Setlkw:
		return q.lock(n)
	case fuse.Ioctl:
		return q.ioctl(n)
	case fuse.Statfs:
		if e := q.flushForUmount(); e != 0 {
			return e
		}
		return q.statfs()
	}
	// Without Opendir the kernel keeps listings by itself; without CopyFileRange it reads and writes.
	return unix.ENOSYS
}

// valid is again if the tokens that the request has pinned are lost.
func (q *request) checkSession() unix.Errno {
	if q.startSession != q.session {
		return errRestart
	}
	return 0
}

// detach is called before the request lets go of Client.mu: others are served meanwhile.
func (q *request) detach() {
	if q.waitingSince.IsZero() {
		q.waitingSince, q.abandoned, q.waiting[q] = time.Now(), make(chan struct{}), true
		q.Detach()
		if !q.watching {
			q.watching = true
			q.goLocked(q.watchWaiting)
		}
	}
}

// wait sends what is queued, and waits until done is closed. EINTR says that the caller was killed.
func (q *request) wait(done <-chan struct{}) (e unix.Errno) {
	conn := q.conn
	q.detach()
	q.mu.Unlock()
	if conn != nil {
		conn.Flush()
	}
	select {
	case <-done:
	case <-q.stop:
	case <-q.abandoned:
		e = unix.EINTR
	}
	q.mu.Lock()
	if q.stopped() {
		return errStopped
	}
	return e
}

// callServer is call for a goroutine of the client. It releases Client.mu.
func (c *Client) callServer(r *rpc.Request) *rpc.Reply {
	reply, done := &rpc.Reply{Errno: errStopped}, make(chan struct{})
	c.startCall(r, func(answer *rpc.Reply) {
		reply = answer
		close(done)
	})
	c.flushSoon()
	c.sleep(done, nil)
	return reply
}

// call asks the server. then, if there is one, is that of a call that succeeds, even after EINTR.
func (q *request) call(r *rpc.Request, onReply func(*rpc.Reply)) (*rpc.Reply, unix.Errno) {
	if e := q.checkSession(); e != 0 {
		return nil, e
	}
	var reply *rpc.Reply
	done := make(chan struct{})
	q.startCall(r, func(answer *rpc.Reply) {
		reply = answer
		if onReply != nil && reply.Errno == 0 {
			onReply(reply)
		}
		close(done)
	})
	if e := q.wait(done); e != 0 {
		return nil, e
	}
	return reply, reply.Errno
}
