package server

import (
	"cmp"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

// change carries out a change, unless that was done before, and answers it.
func (s *Server) change(l *link, r *rpc.Request) error {
	if r.Tag > 1<<62 {
		return rpc.ErrGarbled
	}
	if s.recovering && r.Tag > l.done {
		s.awaitTurn(l, r.Tag)
	}
	if !l.current() {
		return errReplaced
	}
	var reply rpc.Reply
	m, news, next := &l.mark, false, l.Preview()
	if r.Tag <= m.Applied {
		if r.Tag > l.done {
			s.redo(l, r)
		}
		reply.Count, reply.Errno = m.repeat(r)
	} else {
		if setsSameMtime(r, next) {
			r.Time = time.Time{}
		}
		count, err := s.apply(l, r)
		reply.Count = count
		if err != nil {
			reply.Errno = errno(err)
		}
		if err != nil || r.Op == rpc.Write && count < uint64(len(r.Data)) {
			if r.Use == rpc.Acknowledged {
				s.failFiles(cmp.Or(reply.Errno, unix.ENOSPC), r.Files()...)
				s.failSyncs()
				s.syncSlots()
			}
			m.FailedBefore, m.Failed, m.Count, m.Errno = m.Failed, r.Tag, uint32(count), uint16(reply.Errno)
		}
		m.Applied, news = r.Tag, err == nil
	}
	l.done, s.clock = max(l.done, r.Tag), max(s.clock, r.Tag)
	if r.Op.Names() || reply.Errno != 0 || !l.More() {
		s.writeMark(l.session)
	}
	for _, h := range r.Files() {
		if news && isSuperseded(r, h, next) {
			continue
		}
		if e, err := s.describe(h, nil); err == nil {
			reply.Entries = append(reply.Entries, e)
		}
	}
	s.answer(l, r, &reply, nil)
	if news {
		s.clearSuspicion(r)
		s.announce(l, r, reply.Entries)
	}
	return nil
}

// setsSameMtime reports whether the next change overwrites the only mtime that r sets.
func setsSameMtime(r *rpc.Request, next rpc.Preview) bool {
	return next.Op == r.Op && (r.Op == rpc.Write && next.Changes(r.File) || r.Op == rpc.Unlink && next.Changes(r.Dir))
}

// isSuperseded reports whether the answer to a successful change needs no entry for one of its files. A client takes
// the attributes only from the answer to its last change of a file, unless it waits for the answer.
func isSuperseded(r *rpc.Request, h rpc.Handle, next rpc.Preview) bool {
	mayRemove := (r.Op == rpc.Unlink || r.Op == rpc.Rename) && h != r.Dir
	return r.Use == rpc.Acknowledged && !mayRemove && next.Changes(h)
}

// redo is for a change that the mark counts, after a power cut: the disk has its names, but perhaps not its data. What
// it does to single inodes may be done again, as long as all of that is, in order. They may be gone since.
func (s *Server) redo(l *link, r *rpc.Request) {
	if !r.Op.Names() {
		count, err := s.apply(l, r)
		if before, _ := l.mark.repeat(r); r.Op == rpc.Write && count < before && lostInRedo(err) {
			s.failFiles(unix.EIO, r.File)
			s.failDisk(errno(err))
			s.syncSlots()
		}
		return
	}
	for _, dir := range [...]rpc.Handle{r.Dir, r.ToDir} {
		if r.Name != "" {
			_ = s.files.with(dir, false, func(f *file) error { return setTimes(f.fd, time.Time{}, r.Time) })
		}
	}
}

// lostInRedo reports whether an incomplete write lacks data, given that its file may since have been removed or made
// immutable.
func lostInRedo(err error) bool { return errno(err) != unix.ESTALE && errno(err) != unix.EPERM }

// apply carries out a change; count is for Write.
func (s *Server) apply(l *link, r *rpc.Request) (count uint64, err error) {
	s.spend(len(r.Data) + int(min(r.Length, 1<<40)))
	if s.preserve(r); s.sessions[l.node] != l.session { // it was evicted meanwhile
		return 0, unix.ESTALE
	}
	for _, h := range r.Files() {
		// What is replayed was made under tokens that may be given back since.
		if l.serving && s.tokens.Held(l.node, h) != token.Write && (r.Op != rpc.Create || h != r.File) {
			return 0, unix.ESTALE
		}
		s.changed(h, l.node)
	}
	if r.Op.Names() {
		return 0, asUser(s.space.owner(r), func() error { return s.changeNames(l, r) })
	}
	uid := s.space.owner(r)
	s.writing++
	s.mu.Unlock()
	err = s.files.with(r.File, r.Op == rpc.Write || r.Op == rpc.Fallocate || r.Op == rpc.Setattr &&
		r.Flags&rpc.SetSize != 0, func(f *file) error {
		return asUser(uid, func() (err error) {
			count, err = f.change(r)
			return err
		})
	})
	s.mu.Lock()
	s.writing--
	l.wrote += count
	return count, err
}

// change carries out a change of a single inode.
func (f *file) change(r *rpc.Request) (count uint64, err error) {
	switch r.Op {
	case rpc.Write:
		for count < uint64(len(r.Data)) && err == nil {
			var n int
			n, err = unix.Pwrite(f.fd, r.Data[count:], int64(r.Offset+count))
			count += uint64(max(n, 0))
		}
		if count > 0 {
			touch(f.fd, r.Time)
			return count, nil
		}
	case rpc.Fallocate:
		// The modes that move data could not be replayed; FUSE does not know them.
		if r.Flags&^(unix.FALLOC_FL_KEEP_SIZE|unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_ZERO_RANGE) != 0 {
			return 0, unix.EOPNOTSUPP
		}
		before, _, _ := stat(f.fd, "")
		err = unix.Fallocate(f.fd, r.Flags, int64(r.Offset), int64(r.Length))
		if after, _, _ := stat(f.fd, ""); !after.Mtime.Equal(before.Mtime) { // file systems differ on when it does
			touch(f.fd, r.Time)
		}
	case rpc.Setattr:
		err = f.setattr(r)
	case rpc.Setxattr:
		err = unix.Setxattr(f.path(), r.Name, r.Data, int(r.Flags))
	case rpc.Removexattr:
		err = unix.Removexattr(f.path(), r.Name)
	}
	return 0, err
}
