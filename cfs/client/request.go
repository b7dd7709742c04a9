package client

import (
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/fuse"
)

// Internal errors, which are never returned to the kernel.
const (
	errRestart = unix.ERESTART  // restart the request, for example because the session was lost
	errStopped = unix.ESHUTDOWN // Run is returning
)

// forever is the longest cache timeout given to the kernel.
const forever = 100 * 365 * 24 * time.Hour

// request is a FUSE request. Its methods are called with Client.mu held, and release it while they wait.
type request struct {
	*Client
	*fuse.Request
	startSession uint64 // the session in which the current attempt started
	lockEpoch    uint64 // one more than the Group.epoch that checkLocks saw; 0: not checked
	pinned       []*inode
	found        []*inode // the results of find; see inode.users
	recorded     []*change
	priorChange  *change
	waitingSince time.Time // when the request first blocked
	abandoned    chan struct{}
	firstRetry   time.Time // see retrySoon
	awaited      *inode    // the inode whose token the request is waiting for
	hookCalled   bool      // Config.Hook has been handled
	changer      bool      // it counts in Client.changers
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
		q.releaseFound()
		if e == errRestart && q.killed() { // fencing kills processes whose work another node may have taken over
			e = unix.EINTR
		}
	}
	if q.changer {
		c.changers, c.active = c.changers-1, true
	}
	if e == errStopped {
		if c.config.Keeper != nil && !c.left {
			return // the next process replies
		}
		e = unix.ENOTCONN
	}
	if e == unix.EIO {
		q.interruptUpdates()
	}
	r.Error(e) // does nothing if a reply was already sent
	for _, ch := range q.recorded {
		ch.held = false
	}
	if len(q.recorded) > 0 && !c.stopped() {
		c.trimLog()
	}
	c.countRequest(q)
	q.sendCreateAhead()
}

// answer replies to the request, or returns the error to reply with. Returning 0 without a reply sends an empty
// success reply.
func (q *request) answer() unix.Errno {
	for !q.helloAnswered || q.stopped() {
		if e := q.wait(q.changed.next()); e != 0 {
			return e
		}
	}
	if e := q.admitRequest(); e != 0 {
		return e
	}
	if e := q.announceChange(); e != 0 {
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
	if q.Op == fuse.Lookup && n != nil && q.answerTempName(n) { // also on the replay thread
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
		if h, ok := q.aliasHandle(); ok {
			return q.lookupAlias(h)
		}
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
		if q.IoctlIn().Command == rpc.FITRIM {
			return q.trim()
		}
		return q.ioctl(n)
	case fuse.Statfs:
		if e := q.flushForUmount(); e != 0 {
			return e
		}
		return q.statfs()
	}
	// Without Opendir the kernel caches listings itself. Without CopyFileRange it falls back to reads and writes.
	return unix.ENOSYS
}

// checkSession returns errRestart if the session has changed, which means that the request's pinned tokens are lost.
func (q *request) checkSession() unix.Errno {
	if q.startSession != q.session {
		return errRestart
	}
	return 0
}

// detach lets other requests be served while this one blocks. It must be called before releasing Client.mu.
func (q *request) detach() {
	if q.abandoned == nil {
		q.waitingSince, q.abandoned, q.waiting[q] = time.Now(), make(chan struct{}), true
		q.Detach()
		if !q.watching {
			q.watching = true
			q.goLocked(q.watchWaiting)
		}
	}
}

// wait sends the queued messages and waits until done is closed. It returns EINTR if the caller was killed.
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

// callServer is like request.call, for the client's own goroutines. It releases Client.mu.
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

// call sends r to the server and waits for the reply. onReply, if not nil, runs on success, even if call has already
// returned EINTR.
func (q *request) call(r *rpc.Request, onReply func(*rpc.Reply)) (*rpc.Reply, unix.Errno) {
	if e := q.checkSession(); e != 0 {
		return nil, e
	}
	return q.finishCall(q.beginCall(r, onReply))
}

// pendingCall is a call that a request may wait for.
type pendingCall struct {
	done  chan struct{}
	reply *rpc.Reply // set before done is closed
}

// beginCall is the first half of call.
func (c *Client) beginCall(r *rpc.Request, onReply func(*rpc.Reply)) *pendingCall {
	p := &pendingCall{done: make(chan struct{})}
	c.startCall(r, func(reply *rpc.Reply) {
		if p.reply = reply; onReply != nil && reply.Errno == 0 {
			onReply(reply)
		}
		close(p.done)
	})
	return p
}

// finishCall waits for the reply.
func (q *request) finishCall(p *pendingCall) (*rpc.Reply, unix.Errno) {
	if p.reply == nil && (!q.pollAnswer(p.done) || q.stopped()) {
		if e := q.wait(p.done); e != 0 {
			return nil, e
		}
	}
	return p.reply, p.reply.Errno
}
