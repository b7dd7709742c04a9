package client

import (
	"encoding/binary"
	"encoding/json"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/api"
	"ssi/internal/wire"
)

// asyncErrors records changes to a file that failed after their system calls had returned. As with errseq_t in Linux,
// fsync(2) reports an error once to each open file, and to a file opened later only if it is still unreported.
//
// close(2) reports errors in the same way, but leaves them for fsync too: exit and exec discard its result.
type asyncErrors struct {
	err      unix.Errno
	errSeq   uint32 // counts the errors
	reporter uint64 // the last fsync request that returned err, or 0 if it is unreported
	unseen   bool   // neither fsync nor close has returned err
	lossID   uint64 // the last loss that the server has reported

	// A directory reports err once to each process that started before dueBefore, in nanoseconds since the epoch.
	dueBefore int64
	told      map[int]toldProcess // by PID
}

// errorCursor holds the last values of asyncErrors.errSeq that fsync and close have reported to an open file.
type errorCursor struct{ sync, close uint32 }

// savedErrors is the part of asyncErrors that survives a restart.
type savedErrors struct {
	Errno, Seq       uint32
	Reporter, LossID uint64
	DueBefore        int64
}

func (l *asyncErrors) unreported() bool { return l.err != 0 && l.reporter == 0 }

// newCursor returns the cursor for a file that is opened now.
func (l *asyncErrors) newCursor() errorCursor {
	cursor := errorCursor{l.errSeq, l.errSeq}
	if l.unreported() {
		cursor.sync--
	}
	if l.unseen {
		cursor.close--
	}
	return cursor
}

// failFile records a failed change to a file.
func (c *Client) failFile(n *inode, e unix.Errno) {
	n.err, n.errSeq, n.reporter, n.unseen = e, n.errSeq+1, 0, true
	c.saveErrors(n)
	c.rejectCached(n)
}

// recordLoss records a lost change for programs and the operator. Call it before the log shows the change as failed or
// drops it, because the process may be killed in between.
func (c *Client) recordLoss(e unix.Errno, files ...rpc.Handle) {
	c.failSyncs(e, files...)
	if e != unix.EIO { // any user can cause errors such as EDQUOT
		return
	}
	c.status.Loss = api.CFSLoss{Time: time.Now(), File: c.getInode(files[0]).path(), Cause: e.Error()}
	value, _ := json.Marshal(c.status.Loss) // plain data
	c.saveState(stateKey(keyLastLoss, 0, ""), value)
}

// failSyncs makes the next syncfs(2) fail, and fsync(2) of the files on this node.
func (c *Client) failSyncs(e unix.Errno, files ...rpc.Handle) {
	for _, h := range files {
		c.failFile(c.getInode(h), e)
	}
	c.recordFailure(e)
}

func (l *asyncErrors) isNewLoss(reply *rpc.Reply) bool {
	return reply.Errno != 0 && reply.Count != 0 && reply.Count != l.lossID
}

// noteFileLoss passes a loss in the reply to Fsync on to all open files.
func (c *Client) noteFileLoss(n *inode, reply *rpc.Reply) {
	if !n.isNewLoss(reply) {
		return
	}
	if n.lossID = reply.Count; n.unreported() {
		c.saveErrors(n)
	} else {
		c.failFile(n, reply.Errno)
	}
}

// takeCloseError returns the error that close has to report to o.
func (q *request) takeCloseError(n *inode, o *openFile) unix.Errno {
	if o.reported.close == n.errSeq {
		return 0
	}
	if n.migrator == 0 || n.migrator != q.callerProcess() {
		o.reported.close, n.unseen = n.errSeq, false
	}
	return n.err
}

// hasErrorFor reports whether fsync has an error to report to o, which is nil for a directory.
func (l *asyncErrors) hasErrorFor(o *openFile) bool {
	return l.unreported() || l.err != 0 && o != nil && o.reported.sync != l.errSeq
}

// takeSyncError returns the error that fsync has to report to its caller. A resent request gets its error again.
func (q *request) takeSyncError(n *inode, who syncCaller) unix.Errno {
	o := who.open
	if !n.hasErrorFor(o) && !q.hasErrorForProcess(n, who) && (n.err == 0 || n.reporter != q.Unique) {
		return 0
	}
	if o == nil {
		q.noteTold(n, who.process)
	}
	n.reporter, n.unseen = q.Unique, false
	q.saveErrors(n)
	if o != nil {
		q.setCursor(o, n.errSeq)
	}
	return n.err
}

func (c *Client) saveErrors(n *inode) {
	saved := savedErrors{uint32(n.err), n.errSeq, n.reporter, n.lossID, n.dueBefore}
	c.saveState(stateKey(keyErrors, 0, n.handle), wire.Append(nil, saved))
}

func (c *Client) setCursor(o *openFile, seq uint32) {
	if seq == 0 && o.reported.sync != 0 {
		c.deleteState(keyCursor, o.handle, "")
	}
	o.reported = errorCursor{seq, seq}
	c.saveCursor(o)
}

func (c *Client) saveCursor(o *openFile) {
	if o.reported.sync != 0 {
		c.saveState(stateKey(keyCursor, o.handle, ""), binary.BigEndian.AppendUint32(nil, o.reported.sync))
	}
}

// loadErrors restores the errors, after loadState has restored the open files.
func (c *Client) loadErrors(entries map[byte][][2][]byte) {
	for _, e := range entries[keyErrors] {
		var s savedErrors
		wire.Decode(e[1], &s)
		n := c.getInode(string(e[0][8:]))
		n.asyncErrors = asyncErrors{err: unix.Errno(s.Errno), errSeq: s.Seq, reporter: s.Reporter,
			unseen: s.Reporter == 0, lossID: s.LossID, dueBefore: s.DueBefore}
		if n.hasPages && n.dir == nil {
			n.rejections++
		}
	}
	for _, e := range entries[keyTold] {
		var t toldProcess
		wire.Decode(e[1], &t)
		c.getInode(string(e[0][8:])).setTold(int(binary.BigEndian.Uint64(e[0])), t)
	}
	for _, e := range entries[keyDiskLoss] {
		var s savedDiskLoss
		wire.Decode(e[1], &s)
		c.diskLossID, c.firstServer = s.ID, s.FirstServer
	}
	for _, e := range entries[keyLastLoss] {
		_ = json.Unmarshal(e[1], &c.status.Loss) // recordLoss has encoded it
	}
	for _, e := range entries[keyCursor] {
		if o := c.opens[binary.BigEndian.Uint64(e[0])]; o != nil {
			seq := binary.BigEndian.Uint32(e[1])
			o.reported = errorCursor{seq, seq}
		}
	}
}
