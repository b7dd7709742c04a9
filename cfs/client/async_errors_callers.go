package client

import (
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/holder"
	"ssi/cfs/rpc"
	"ssi/internal/sys"
	"ssi/internal/wire"
)

// syncCaller describes the caller of fsync(2).
type syncCaller struct {
	open *openFile // nil for a directory, whose opens the client does not see
	// The process stands in for an open directory.
	process holder.Process
	started time.Time
	// since is the time from which suspected losses concern the caller; zero if none does. A program that writes to a
	// file or was started after the loss may be recovering from it, as after a power failure, and an error would stop
	// it. sync(1) asks on behalf of an older program.
	since time.Time
	// sessionStarted is zero unless the caller is sync(1); see rpc.Unverified.
	sessionStarted time.Time
}

// identifySyncCaller describes the caller of an fsync(2). It may release Client.mu.
func (q *request) identifySyncCaller(n *inode, handle uint64) syncCaller {
	who := syncCaller{open: q.opens[handle]}
	if who.open != nil && opensForWrite(who.open.flags) {
		return who
	}
	if last := q.lastDirSyncer; n.dir != nil && last.isCaller(q.PID) {
		who.process, who.started, who.since = last.process, last.started, last.started
		return who
	}
	q.detach()
	var comm *os.File
	defer func() { q.rememberDirSyncer(comm, who) }()
	q.unlocked(func() {
		if who.since = time.Unix(0, 0); n.dir != nil {
			comm = openAt(q.proc, strconv.Itoa(int(q.PID))+"/comm")
			who.process, who.started = processOf(int(q.PID))
		}
		if q.callerIs("sync") {
			leader, _ := unix.Getsid(int(q.PID)) // else it is unknown
			_, who.sessionStarted = processOf(leader)
		} else if n.dir != nil {
			who.since = who.started
		}
	})
	return who
}

// dirSyncer is the thread that last synced a directory. A database does that for each commit, and looking up its
// process takes as long as the round trip.
type dirSyncer struct {
	tid     uint32
	comm    *os.File // /proc/TID/comm, which fails once the thread has exited; nil if no thread is known
	process holder.Process
	started time.Time
}

// isCaller reports whether tid is still the remembered thread, and has not become sync(1).
func (s dirSyncer) isCaller(tid uint32) bool {
	if s.comm == nil || s.tid != tid {
		return false
	}
	name := make([]byte, 32)
	n, err := unix.Pread(int(s.comm.Fd()), name, 0)
	return err == nil && string(name[:n]) != "sync\n"
}

// rememberDirSyncer takes over comm, which may be nil.
func (q *request) rememberDirSyncer(comm *os.File, who syncCaller) {
	if comm != nil && who.process.PID != 0 && !q.stopped() {
		comm, q.lastDirSyncer = q.lastDirSyncer.comm, dirSyncer{q.PID, comm, who.process, who.started}
	}
	_ = comm.Close()
}

// processOf returns the process of a thread and its start time. An unknown process counts as started at boot.
func processOf(tid int) (holder.Process, time.Time) {
	const tick = 10 * time.Millisecond // of holder.Time
	p, _, _ := holder.ProcessOf(tid)
	return p, time.Now().Add(time.Duration(p.Start)*tick - sys.Boottime())
}

// callerIs reports whether the calling thread has this command name.
func (q *request) callerIs(name string) bool {
	comm, _ := sys.ReadProcess(q.proc, int(q.PID), "comm", make([]byte, 32))
	return string(comm) == name+"\n"
}

// noteSuspectedLoss passes a suspected loss in the reply to Fsync on to the caller and to the others that it concerns.
func (q *request) noteSuspectedLoss(n *inode, reply *rpc.Reply) {
	death, suspected := rpc.SuspectedAt(reply.Count)
	if !suspected || !n.isNewLoss(reply) || n.unreported() {
		return
	}
	n.err, n.errSeq, n.reporter, n.lossID = unix.EIO, n.errSeq+1, q.Unique, reply.Count
	n.dueBefore = max(n.dueBefore, death.UnixNano())
	q.forgetTold(n)
	q.saveErrors(n)
	for _, o := range q.opens {
		if o.inode == n && opensForWrite(o.flags) {
			o.reported = errorCursor{o.reported.sync + 1, o.reported.close + 1}
			q.saveCursor(o)
		}
	}
}

// toldProcess is a process that has received the error of a directory.
type toldProcess struct {
	Start   holder.Time
	Request uint64 // that returned the error; it does so again if it is resent
}

// hasErrorForProcess reports whether fsync of a directory has an error for a process that was not the first to ask.
func (q *request) hasErrorForProcess(n *inode, who syncCaller) bool {
	t, told := n.told[who.process.PID]
	told = told && t.Start == who.process.Start && t.Request != q.Unique
	return who.open == nil && n.err != 0 && who.started.UnixNano() < n.dueBefore && !told
}

// noteTold records that a process gets the error of a directory.
func (q *request) noteTold(n *inode, p holder.Process) {
	if n.unreported() {
		n.dueBefore = time.Now().UnixNano()
		q.forgetTold(n)
	}
	t := toldProcess{p.Start, q.Unique}
	n.setTold(p.PID, t)
	q.saveState(stateKey(keyTold, uint64(p.PID), n.handle), wire.Append(nil, t))
}

func (l *asyncErrors) setTold(pid int, t toldProcess) {
	if l.told == nil {
		l.told = map[int]toldProcess{}
	}
	l.told[pid] = t
}

func (c *Client) forgetTold(n *inode) {
	for pid := range n.told {
		c.deleteState(keyTold, uint64(pid), n.handle)
	}
	n.told = nil
}
