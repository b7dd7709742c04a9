package server

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

// mappings records which sessions may store into a mapping of a file that other nodes have open. If such a session
// ends with stores that the server lacks, the file is rpc.Damaged until its opens are closed or revoked.
//
// Each record is also an empty file, because the server may die together with the node.
type mappings struct {
	dir   int // holds the files; -1 if the disk had no room for it
	files map[rpc.Handle]map[uint64]*mapping
}

// mapping is the record for one file and one session.
type mapping struct {
	durable bool // the record is on the disk
	dirty   bool // the client may have unsent stores, if it holds the write token
	lost    bool // the session has ended while it was dirty
	idle    bool // the client has not had the file open for writing since the last sweep
}

const (
	mappingName = "%x-%x" // session, handle
	// noSession owns the records for rpc.Abandoned, which are lost although their client lives.
	noSession = 0
)

func (m *mappings) add(h rpc.Handle, session uint64, record *mapping) {
	if m.files[h] == nil {
		m.files[h] = map[uint64]*mapping{}
	}
	m.files[h][session] = record
}

func (m *mappings) remove(h rpc.Handle, session uint64) {
	_ = unix.Unlinkat(m.dir, fmt.Sprintf(mappingName, session, h), 0) // else the next server removes it
	if delete(m.files[h], session); len(m.files[h]) == 0 {
		delete(m.files, h)
	}
}

func (m *mappings) damaged(h rpc.Handle) bool {
	for _, record := range m.files[h] {
		if record.lost {
			return true
		}
	}
	return false
}

// loadMappings reads the records of the previous server, after its sessions.
func (s *Server) loadMappings() (err error) {
	if s.mappings.dir, err = makeDir(s.state, "mapped"); errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EROFS) {
		return nil
	}
	var names []string
	if err == nil {
		names, err = readNames(s.mappings.dir)
	}
	if err != nil {
		return fmt.Errorf("read the list of mapped files: %w", err)
	}
	for _, name := range names {
		var session uint64
		var h rpc.Handle
		if _, err := fmt.Sscanf(name, mappingName, &session, &h); err == nil {
			s.mappings.add(h, session, &mapping{dirty: true,
				lost: session == noSession || s.sessionByID(session) == nil})
		}
	}
	return nil
}

func (s *Server) sessionByID(id uint64) *session {
	for _, c := range s.sessions {
		if c.mark.Session == id {
			return c
		}
	}
	return nil
}

// markDirty answers MarkDirty, once the record is on the disk.
func (s *Server) markDirty(l *link, r *rpc.Request) {
	record, err := s.recordMapping(l, r)
	if err != nil || record.durable || s.state < 0 {
		s.answer(l, r, &rpc.Reply{}, err)
		return
	}
	s.background(l, r, func(*rpc.Reply) error {
		err := s.syncCopies(unix.Fsync, s.mappings.dir)
		s.mu.Lock()
		defer s.mu.Unlock()
		record.durable = err == nil
		return err
	})
}

func (s *Server) recordMapping(l *link, r *rpc.Request) (*mapping, error) {
	if s.tokens.Held(l.node, r.File) != token.Write {
		return nil, unix.ESTALE
	}
	m, session := &s.mappings, l.mark.Session
	if r.Flags&rpc.Abandoned != 0 {
		l.uses[r.File] |= r.Use
		return s.abandonMapping(l, r.File), s.storeMapping(r.File, noSession)
	}
	if m.files[r.File][session] == nil {
		if err := s.storeMapping(r.File, session); err != nil {
			return nil, err
		}
		m.add(r.File, session, &mapping{})
	}
	record := m.files[r.File][session]
	record.dirty, record.idle, l.uses[r.File] = true, false, l.uses[r.File]|r.Use
	return record, nil
}

// storeMapping creates the file for a record.
func (s *Server) storeMapping(h rpc.Handle, session uint64) (err error) {
	if s.state >= 0 && s.mappings.dir < 0 {
		s.mappings.dir, err = makeDir(s.state, "mapped")
	}
	if s.state >= 0 && err == nil {
		err = unix.Mknodat(s.mappings.dir, fmt.Sprintf(mappingName, session, h), unix.S_IFREG, 0)
	}
	if errors.Is(err, unix.EEXIST) {
		return nil
	}
	return err
}

// abandonMapping makes a file damaged, and fails the requests that wait for its locks.
func (s *Server) abandonMapping(l *link, h rpc.Handle) *mapping {
	record := &mapping{lost: true}
	s.mappings.add(h, noSession, record)
	for _, w := range s.locks.CancelFile(h) {
		s.tell(w.Node, &rpc.Reply{Kind: rpc.Answer, Tag: w.Tag, Errno: unix.EIO})
	}
	path, _ := s.files.path(h) // only for the message
	s.config.Log.Warn("an update to a mapped file is incomplete; it returns EIO until its users have reopened it",
		"op", "cfs", "export", s.config.Dir, "node", l.node, "file", path)
	return record
}

// markClean handles MarkClean.
func (s *Server) markClean(l *link, h rpc.Handle) {
	if record := s.mappings.files[h][l.mark.Session]; record != nil {
		record.dirty = false
	}
}

// markWithGrant saves a client that has mapped a file before the round trip of MarkDirty.
func (s *Server) markWithGrant(l *link, granted *rpc.Entry) {
	if record := s.mappings.files[granted.File][l.mark.Session]; record != nil {
		record.dirty = record.durable && granted.Token == token.Write && l.uses[granted.File]&rpc.Writing != 0
		if record.dirty {
			record.idle, granted.Traits = false, granted.Traits|rpc.MarkedDirty
		}
	}
}

// loseMappings is called for an evicted session before its tokens are dropped.
func (s *Server) loseMappings(c *session) {
	var clean []rpc.Handle
	for h, records := range s.mappings.files {
		record := records[c.mark.Session]
		if record == nil {
			continue
		} else if c.ready && (!record.dirty || s.tokens.Held(c.node, h) != token.Write) {
			clean = append(clean, h)
			continue
		}
		record.lost = true
		path, _ := s.files.path(h) // only for the message
		s.config.Log.Warn("stores to a mapped file may be lost; it returns EIO until its users have reopened it",
			"op", "cfs", "export", s.config.Dir, "node", c.node, "file", path)
	}
	if session := c.mark.Session; len(clean) > 0 {
		s.serving.Go(func() { s.retireMappings(session, clean) })
	}
}

// retireMappings removes the clean records of an evicted session once their files are on the disk. The next server
// would take such a record for lost stores.
func (s *Server) retireMappings(session uint64, files []rpc.Handle) {
	s.mu.Lock()
	for _, h := range files {
		if !s.Lost() && s.syncFile(h) {
			s.mappings.remove(h, session)
		}
	}
	dir := s.mappings.dir
	s.mu.Unlock()
	_ = unix.Fsync(dir) // else a power cut makes the files damaged, which is safe
}

// clearDamage ends the damage of a file unless a node has it open, and reports whether it is usable.
func (s *Server) clearDamage(h rpc.Handle) bool {
	if s.mappings.damaged(h) && s.uses(h, nil)&rpc.Open == 0 {
		s.endDamage(h)
	}
	return !s.mappings.damaged(h)
}

// endDamage makes a file usable. It completes the pending RevokeOpens requests, whose events would now hit new opens.
func (s *Server) endDamage(h rpc.Handle) {
	for session, record := range s.mappings.files[h] {
		if record.lost {
			s.mappings.remove(h, session)
		}
	}
	for tag, b := range s.broadcasts.pending {
		if b.request.Op == rpc.RevokeOpens && b.request.File == h {
			clear(b.unacknowledged)
			s.advanceBroadcast(tag)
		}
	}
}

// revokeOpens handles RevokeOpens.
func (s *Server) revokeOpens(l *link, r *rpc.Request) {
	if s.clearDamage(r.File) {
		s.answer(l, r, &rpc.Reply{}, nil)
	} else {
		s.broadcast(l, r, rpc.Open)
	}
}

// reopen answers Reopen.
func (s *Server) reopen(l *link, r *rpc.Request) {
	if !s.clearDamage(r.File) {
		s.answer(l, r, &rpc.Reply{}, unix.EIO)
		return
	}
	dir := s.mappings.dir
	s.background(l, r, func(*rpc.Reply) error {
		_ = unix.Fsync(dir) // else a power cut brings the damage back, which is safe
		return nil
	})
}

// sweepMappings removes the records that are no longer needed. It runs after each periodic checkpoint.
func (s *Server) sweepMappings() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.recovering || s.Lost() {
		return
	}
	for h, records := range s.mappings.files {
		s.clearDamage(h)
		for session, record := range records {
			switch c := s.sessionByID(session); {
			case record.lost, c != nil && c.uses[h]&rpc.Writing != 0:
				record.idle = false
			case !record.idle:
				record.idle = true
			case s.syncFile(h) && record.idle && !record.lost:
				s.mappings.remove(h, session)
			}
		}
	}
}

// syncFile reports whether a file is on the disk or gone. It releases Server.mu.
func (s *Server) syncFile(h rpc.Handle) bool {
	err := s.flushFile(h, unix.Fdatasync)
	return err == nil || errors.Is(err, unix.ESTALE)
}
