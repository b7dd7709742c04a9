package client

import (
	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// dirSyncState saves a round trip for a program that keeps syncing a new file and then its directory, as SQLite does
// for each commit. The client sends both calls together, and answers the second fsync(2) from that reply.
type dirSyncState struct {
	// ahead is set by the first fsync of a file in the directory. A change or the loss of the write token clears it.
	ahead *syncAhead
	// followsFile is set if an fsync of the directory has followed that of the last new file.
	followsFile bool
}

type syncAhead struct {
	connection uint64       // a value of Client.connections
	request    *rpc.Request // nil if none was sent
	call       *pendingCall
}

func fsyncRequest(n *inode, flags uint32, who syncCaller) *rpc.Request {
	return &rpc.Request{Op: rpc.Fsync, File: n.handle, Flags: flags, Offset: n.lossID, Length: rpc.Confirms,
		Time: who.since, Atime: who.sessionStarted}
}

func (q *request) beginFsync(n *inode, r *rpc.Request) *pendingCall {
	stamp := q.clock
	return q.beginCall(r, func(*rpc.Reply) { n.synced = max(n.synced, stamp) })
}

// syncParentAhead sends the Fsync of the directory of n, if the caller is likely to ask for that next.
func (q *request) syncParentAhead(n *inode) {
	parent := n.parent
	if q.Op != fuse.Fsync || n.synced != 0 || parent == nil || parent.token != token.Write {
		return
	}
	q.committer = q.PID
	a, last := &syncAhead{connection: q.connections}, q.lastDirSyncer
	if parent.dir.followsFile && last.tid == q.PID {
		a.request = fsyncRequest(parent, 0, syncCaller{since: last.started})
		a.call = q.beginFsync(parent, a.request)
	}
	parent.dir.dirSyncState = dirSyncState{ahead: a}
}

// takeSyncAhead returns a call that was sent ahead and does the work of r, or nil.
func (q *request) takeSyncAhead(n *inode, r *rpc.Request) *pendingCall {
	if n.dir == nil || n.dir.ahead == nil {
		return nil
	}
	a := n.dir.ahead
	n.dir.dirSyncState = dirSyncState{followsFile: true}
	if sent := a.request; sent == nil || a.connection != q.connections ||
		sent.Offset != r.Offset || !sent.Time.Equal(r.Time) || !sent.Atime.Equal(r.Atime) {
		return nil
	}
	return a.call
}

// sendCreateAhead sends the log after a Create by a thread that synced its previous new file. The server then creates
// the file while the thread writes it, and has less to do during the fsync. It releases Client.mu.
func (q *request) sendCreateAhead() {
	if q.Op != fuse.Create || q.committer == 0 || q.committer != q.PID {
		return
	}
	q.committer = 0
	if conn := q.conn; q.mayFlushInline() {
		q.mu.Unlock()
		defer q.mu.Lock()
		conn.TryFlush() // otherwise the timer sends it
	}
}
