package client

import (
	"encoding/binary"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// handoverState supports the migration of a process that has the file open. fsync(2) on the process's next node knows
// nothing of this node's changes, so these are stored before it leaves, and it takes their errors along.
type handoverState struct {
	lastWrite uint64 // the stamp of this node's last change to the data or attributes
	synced    uint64 // fsync has stored the changes up to this stamp
	syncing   bool   // syncOwnChanges runs
	// migrator is the process that last migrated an open file with an error. It closes copies of the descriptor, which
	// must not hide the error from their owner.
	migrator int
}

// handoverIoctl handles sys.CFSStartSync, sys.CFSFinishSync and sys.CFSSetWriteError.
func (q *request) handoverIoctl(o *openFile, command uint32) unix.Errno {
	n := o.inode
	if q.UID != 0 {
		return unix.EPERM
	}
	if command == sys.CFSStartSync && !q.hasUnsynced(n) && !n.mayHaveDirtyPages() && !n.hasErrorFor(o) {
		q.Result(0, nil)
		return 0
	}
	n.migrator = q.callerProcess()
	switch command {
	case sys.CFSStartSync:
		q.goLocked(func() { _ = q.syncOwnChanges(n) }) // finishSync repeats it after an error
		q.Result(1, nil)
		return 0
	case sys.CFSFinishSync:
		return q.finishSync(o)
	}
	return q.setWriteError(o)
}

func (c *Client) hasUnsynced(n *inode) bool {
	return max(n.lastWrite, c.lastInherited) > max(n.synced, c.stable)
}

// mayHaveDirtyPages reports whether the kernel may have changes that the client has not seen.
func (n *inode) mayHaveDirtyPages() bool {
	return n.exclusive() && (n.token == token.Write || n.lostPageDrops > 0)
}

// syncOwnChanges stores this node's changes to a file. It records a loss without reporting it. It releases Client.mu.
func (c *Client) syncOwnChanges(n *inode) unix.Errno {
	for n.syncing && !c.stopped() {
		c.sleep(n.changed.next(), nil)
	}
	n.syncing = true
	defer func() {
		n.syncing = false
		n.changed.wake()
	}()
	if n.mayHaveDirtyPages() {
		c.collectPagesOf(n)
	}
	if !c.hasUnsynced(n) {
		return 0
	}
	stamp := c.clock
	reply := c.callServer(&rpc.Request{Op: rpc.Fsync, File: n.handle, Offset: n.lossID, Length: rpc.Confirms})
	if c.noteFileLoss(n, reply); reply.Errno != 0 && reply.Errno != unix.ESTALE && reply.Count == 0 {
		return reply.Errno
	}
	n.synced = max(n.synced, stamp)
	return 0
}

// finishSync answers sys.CFSFinishSync.
func (q *request) finishSync(o *openFile) unix.Errno {
	n, done := o.inode, make(chan struct{})
	var result unix.Errno
	q.goLocked(func() {
		result = q.syncOwnChanges(n)
		close(done)
	})
	if e := q.wait(done); e != 0 {
		return e
	} else if result != 0 {
		return result
	}
	if n.hasErrorFor(o) {
		o.reported.close = n.errSeq - 1 // the caller may already have closed a copy
		result = n.err
	}
	q.Result(int32(result), nil)
	return 0
}

// setWriteError answers sys.CFSSetWriteError. The file's other opens are not affected.
func (q *request) setWriteError(o *openFile) unix.Errno {
	var e uint32
	if _, err := binary.Decode(q.Input, binary.NativeEndian, &e); err != nil || e > uint32(unix.EHWPOISON) {
		return unix.EINVAL
	}
	n := o.inode
	if e == 0 && !q.writerHasError(n) {
		q.Result(0, nil)
		return 0
	}
	if n.err == 0 {
		n.err, n.reporter = unix.Errno(e), q.Unique
		q.saveErrors(n)
	}
	q.setCursor(o, n.errSeq-1)
	q.Result(0, nil)
	return 0
}

// writerHasError reports whether an open file that may be mapped for writing has yet to report an error.
func (c *Client) writerHasError(n *inode) bool {
	if n.err == 0 {
		return false
	}
	for _, o := range c.opens {
		if o.inode == n && o.flags&unix.O_ACCMODE == unix.O_RDWR && n.hasErrorFor(o) {
			return true
		}
	}
	return false
}

// callerProcess returns the PID of the process whose thread has made the request, or 0.
func (q *request) callerProcess() int {
	status, _ := sys.ReadProcess(q.proc, int(q.PID), "status", make([]byte, 512))
	pid, _ := strconv.Atoi(string(proc.Field(status, "Tgid")))
	return pid
}
