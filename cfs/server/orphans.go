package server

import (
	"encoding/hex"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

// orphanTime is how long a file outlives its last name at least, unless its room is wanted: a program elsewhere may
// have looked the name up, and be about to open it.
const orphanTime = time.Second

// remindTime is how often at least a node is asked to let go of a removed directory.
const remindTime = time.Minute

// orphans are the files that have lost their last name. They stay until nobody has them open; a directory, whose opens
// FUSE does not tell, until no kernel has it.
type orphans struct {
	dir   int // has a link to each; -1: there is none
	files map[rpc.Handle]*orphan
}

type orphan struct {
	since    time.Time
	reminded time.Duration // how old it was at the last remind
	fd       int           // holds one for which a full disk had no link; else -1
	going    bool          // it is being removed
}

func orphanName(h rpc.Handle) string { return hex.EncodeToString([]byte(h)) }

func (s *Server) loadOrphans() (err error) {
	if s.orphans.dir, err = makeDir(s.state, "orphans"); errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EROFS) {
		return nil
	}
	var names []string
	if err == nil {
		names, err = readNames(s.orphans.dir)
	}
	for _, name := range names {
		// After a restore from a backup the handle is another.
		if e, err := s.files.entry(s.orphans.dir, name); err == nil && name == orphanName(e.File) {
			s.orphans.files[e.File] = &orphan{since: time.Now().Add(-orphanTime), fd: -1}
		} else {
			_ = remove(s.orphans.dir, name)
		}
	}
	if err != nil {
		return fmt.Errorf("load orphaned files: %w", err)
	}
	return nil
}

// orphan takes the last name of a file away.
func (s *Server) orphan(dir int, name string, h rpc.Handle) error {
	err := unix.Renameat2(dir, name, s.orphans.dir, orphanName(h), unix.RENAME_NOREPLACE)
	if err == nil {
		s.orphans.files[h] = &orphan{since: time.Now(), fd: -1}
	}
	return err
}

// keep makes an orphan of a file that is about to lose its last name, or, without one, of dir itself.
func (s *Server) keep(dir int, name string, h rpc.Handle) (err error) {
	o := &orphan{since: time.Now(), fd: -1}
	if unix.Linkat(dir, name, s.orphans.dir, orphanName(h), unix.AT_EMPTY_PATH) != nil {
		err = s.files.with(h, false, func(f *file) (err error) {
			o.fd, err = unix.FcntlInt(uintptr(f.fd), unix.F_DUPFD_CLOEXEC, 0)
			return err
		})
	}
	if err == nil {
		s.orphans.files[h] = o
	}
	return err
}

// unname has do take a name from a file that is no directory.
func (s *Server) unname(dir *file, e rpc.Entry, do func() error) error {
	if e.Attr.Nlink > 1 {
		return do()
	}
	err := s.keep(dir.fd, e.Name, e.File)
	if err == nil {
		if err = do(); err != nil {
			s.adopt(e.File)
		}
	}
	return err
}

// adopt is called for a file that has a name: it is no orphan.
func (s *Server) adopt(h rpc.Handle) {
	if o := s.orphans.files[h]; o != nil {
		delete(s.orphans.files, h)
		s.drop(h, o)
	}
}

func (s *Server) drop(h rpc.Handle, o *orphan) {
	s.files.forget(h)
	closeFD(o.fd)
	_ = remove(s.orphans.dir, orphanName(h)) // else the next server does it
}

// collect frees what nobody needs.
func (s *Server) collect() {
	s.files.closeIdle()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.advanceBroadcasts()
	s.reap(false)
}

// reap removes the orphans that nobody has open; in a hurry also young ones. It lets go of Server.mu meanwhile.
func (s *Server) reap(hurry bool) {
	if s.recovering {
		return
	}
	now := time.Now()
	for h, o := range s.orphans.files {
		switch old := now.Sub(o.since) > orphanTime; {
		case !old && !hurry, o.going, s.uses(h, nil)&rpc.Open != 0:
		case rpc.Type(h) == unix.S_IFDIR && s.uses(h, nil)&rpc.Known != 0:
			if age := now.Sub(o.since); old && age > min(2*o.reminded, o.reminded+remindTime) {
				o.reminded = age
				s.remind(h)
			}
		case !s.tokens.Busy(h):
			o.going = true
			p := s.snapshot
			s.mu.Unlock()
			if p != nil {
				p.try(func() error { return p.rescue(h) })
			}
			s.drop(h, o) // a large one takes long
			s.mu.Lock()
			delete(s.orphans.files, h)
			s.dropFailure(h)
		case old: // who holds a token has not told whether he has it open
			s.dispatch(s.tokens.Recall(h, now))
		}
	}
}
