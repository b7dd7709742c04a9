package server

import (
	"errors"
	"maps"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/api"
	"ssi/internal/id"
)

// maxFailures is the number of failures at which those of unused files are dropped.
const maxFailures = 1 << 16

// failure is the latest loss of acknowledged changes to a file. The first Fsync reports it, and so does the next Fsync
// of each node that may have had the file open then.
type failure struct {
	id    uint64
	errno unix.Errno
	slot  int              // see failuresName
	due   map[id.Node]bool // nodes that have not confirmed the report; nil before the first report
}

// suspected reports whether the changes are only those that a dead node may have had.
func (f *failure) suspected() bool {
	_, suspected := rpc.SuspectedAt(f.id)
	return suspected
}

// failFiles records a loss for fsync(2).
func (s *Server) failFiles(e unix.Errno, files ...rpc.Handle) {
	if s.doubt(e); e == unix.ESTALE { // a client would conclude that there is nothing to sync
		e = unix.EIO
	}
	for _, h := range files {
		if s.files.signed(h) {
			s.setFailure(h, e, rpc.NewLossID())
		}
	}
}

func (s *Server) setFailure(h rpc.Handle, e unix.Errno, lossID uint64) {
	f := s.failures[h]
	if f == nil || f.due != nil || f.suspected() {
		s.slots.urgent++
	}
	if f == nil {
		s.trimFailures()
		f = &failure{slot: s.slots.take()}
		s.failures[h] = f
	}
	f.id, f.errno, f.due = lossID, e, nil
	s.storeFailure(h, f)
}

// resumeFailures makes the failures that the previous server had begun to report due on the nodes that have claimed
// open files. Those that know a failure confirm it.
func (s *Server) resumeFailures() {
	for h, f := range s.failures {
		if f.due == nil {
			continue
		}
		for _, c := range s.sessions {
			if mayBeOpen(h, c.uses[h]) {
				f.due[c.node] = true
			}
		}
		if len(f.due) == 0 {
			s.dropFailure(h)
		}
	}
}

// trimFailures drops failures of files that no node caches or has open, as Linux does when it evicts an inode.
// syncfs(2) still reports them.
func (s *Server) trimFailures() {
	if s.recovering || len(s.failures) < max(maxFailures, s.failuresKept+maxFailures/2) {
		return
	}
	defer s.batchSlots()()
	for h := range s.failures {
		if len(s.failures) > maxFailures/2 && !s.tokens.Busy(h) && s.uses(h, nil) == 0 {
			s.dropFailure(h)
		}
	}
	s.failuresKept = len(s.failures)
}

// failSyncs records a loss for syncfs(2). Clients find its ID in Attr.Version of the root in the answer to Hello, and
// in Count of the answers to Ready and Sync and of the News of a checkpoint.
func (s *Server) failSyncs() {
	s.syncFailure, s.syncsFailed = rpc.NewLossID(), true
	s.storeHeader()
}

// failDisk is failSyncs for changes that the server had accepted.
func (s *Server) failDisk(e unix.Errno) {
	if s.failSyncs(); !s.Lost() {
		s.diskLoss.Store(&api.CFSLoss{Time: time.Now(), Cause: "disk: " + e.Error()})
	}
}

// DiskLoss returns the latest loss of changes that this server had accepted, or nil. It does not block.
func (s *Server) DiskLoss() *api.CFSLoss { return s.diskLoss.Load() }

// reportFailure puts the failure of a file into the reply to Fsync, if it is due.
func (s *Server) reportFailure(l *link, r *rpc.Request, reply *rpc.Reply) {
	f := s.failures[r.File]
	if f == nil || !l.current() {
		return
	}
	if death, suspected := rpc.SuspectedAt(f.id); suspected && (r.Time.IsZero() || r.Time.After(death)) {
		return
	}
	if f.due == nil {
		f.due = maps.Clone(s.evicted)
		f.due[l.node] = true
		for _, c := range s.sessions {
			if mayBeOpen(r.File, c.uses[r.File]) || s.tokens.Held(c.node, r.File) != token.None {
				f.due[c.node] = true
			}
		}
		s.storeFailure(r.File, f)
	}
	if f.due[l.node] && r.Offset != f.id {
		reply.Errno, reply.Count = f.errno, f.id
	}
	if r.Offset == f.id || r.Length != rpc.Confirms {
		s.dismissFailure(l.node, r.File)
	}
}

// mayBeOpen interprets the use of a file. Clients do not see the opens of a directory.
func mayBeOpen(h rpc.Handle, use rpc.Use) bool {
	return use&rpc.Open != 0 || use != 0 && rpc.Type(h) == unix.S_IFDIR
}

// dismissFailure ends the reports of a file's failure to one node, unless the failure is still unreported.
func (s *Server) dismissFailure(node id.Node, h rpc.Handle) {
	if f := s.failures[h]; f != nil && f.due[node] {
		if delete(f.due, node); len(f.due) == 0 {
			s.dropFailure(h)
		} else {
			s.storeFailure(h, f)
		}
	}
}

// dueToSession reports whether a node that is not evicted has yet to confirm a reported failure.
func (s *Server) dueToSession(f *failure) bool {
	for node := range f.due {
		if !s.evicted[node] {
			return true
		}
	}
	return false
}

// readmit is called when a node has made its claims. After an eviction, failures stay due only for its open files.
func (s *Server) readmit(c *session) {
	if !s.evicted[c.node] {
		return
	}
	delete(s.evicted, c.node)
	newMount := len(c.uses) <= 1 // it knows only the root
	for h, f := range s.failures {
		if newMount || !mayBeOpen(h, c.uses[h]) {
			s.dismissFailure(c.node, h)
		} else if f.due[c.node] {
			s.storeFailure(h, f)
		}
	}
}

// flushFile calls flush on a file and records its error, which the kernel reports only once. Calls for one file take
// turns, so none succeeds before the error of another is recorded. It releases Server.mu.
func (s *Server) flushFile(h rpc.Handle, flush func(fd int) error) error {
	for s.flushing[h] {
		s.flushed.Wait()
	}
	s.flushing[h] = true
	s.mu.Unlock()
	opened := false
	err := s.files.with(h, false, func(f *file) error {
		opened = opens(h)
		return s.syncCopies(flush, f.fd)
	})
	s.mu.Lock()
	delete(s.flushing, h)
	s.flushed.Broadcast()
	if opened && err != nil && !errors.Is(err, unix.EINVAL) { // EINVAL: the file system has no fsync
		s.failFiles(errno(err), h)
		s.syncSlots()
	}
	return err
}

// findFailures records the files for which a checkpoint has failed, before the kernel evicts their inodes and errors.
// It releases Server.mu.
func (s *Server) findFailures(files []rpc.Handle) {
	check := func(fd int) error { return unix.SyncFileRange(fd, 0, 0, unix.SYNC_FILE_RANGE_WAIT_AFTER) }
	for _, h := range files {
		if rpc.Type(h) == unix.S_IFREG && !s.Lost() {
			_ = s.flushFile(h, check) // it records the error
		}
	}
}
