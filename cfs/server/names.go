package server

import (
	"cmp"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

// changeNames carries out a change of names. Each says what it expects them to lead to: so one that is replayed is
// seen to be done already, and one that rests on what a dead client has lost harms no other file.
func (s *Server) changeNames(l *link, r *rpc.Request) error {
	if r.Op != rpc.Create || r.Name != "" {
		if err := s.files.checkName(r.Dir, r.Name); err != nil {
			return err
		}
	}
	if s.orphans.files[r.Dir] != nil || s.orphans.files[r.ToDir] != nil {
		return unix.ENOENT
	}
	return s.files.with(r.Dir, false, func(dir *file) (err error) {
		switch r.Op {
		case rpc.Create:
			err = s.create(l, dir, r)
		case rpc.Link:
			err = s.link(l, dir, r)
		case rpc.Unlink:
			err = s.unlink(l, dir, r)
		case rpc.Rename:
			err = s.rename(l, dir, r)
		}
		if err == nil && r.Name != "" {
			s.named(l, dir, r.Name, r)
		}
		return err
	})
}

// named is called for each name that has changed.
func (s *Server) named(l *link, dir *file, name string, r *rpc.Request) {
	touch(dir.fd, r.Time)
	s.history.note(dir.handle, name, l.node)
}

// target is what a name leads to; without a file if there is none.
func (t *files) target(dir *file, name string) (rpc.Entry, error) {
	e, err := t.entry(dir.fd, name)
	if errors.Is(err, unix.ENOENT) {
		return rpc.Entry{}, nil
	}
	return e, err
}

func (s *Server) link(l *link, dir *file, r *rpc.Request) error {
	err := s.files.with(r.File, false, func(f *file) error {
		return unix.Linkat(f.fd, "", dir.fd, r.Name, unix.AT_EMPTY_PATH)
	})
	if errors.Is(err, unix.EEXIST) && !l.serving {
		if e, _ := s.files.target(dir, r.Name); e.File == r.File {
			err = nil
		}
	}
	if err == nil {
		s.adopt(r.File)
	}
	return err
}

func (s *Server) unlink(l *link, dir *file, r *rpc.Request) error {
	switch e, err := s.files.target(dir, r.Name); {
	case err != nil, e.File == "" && !l.serving:
		return err
	case e.File == "" || e.File != r.File:
		return unix.ENOENT
	case rpc.Type(e.File) == unix.S_IFDIR:
		return s.rmdir(dir, r.Name, e.File)
	case e.Attr.Nlink == 1 && s.orphan(dir.fd, r.Name, e.File) == nil:
		return nil
	default:
		return s.unname(dir, e, func() error { return unix.Unlinkat(dir.fd, r.Name, 0) })
	}
}

// rmdir removes a directory. A kernel may still have it.
func (s *Server) rmdir(dir *file, name string, h rpc.Handle) error {
	if s.mayKeep(dir, name) && s.orphan(dir.fd, name, h) == nil {
		return nil
	}
	err := unix.Unlinkat(dir.fd, name, unix.AT_REMOVEDIR)
	if err == nil {
		s.gone(h)
	}
	return err
}

// mayKeep reports whether a directory can become an orphan: it is empty, and its room is not wanted at once.
func (s *Server) mayKeep(dir *file, name string) bool {
	const dots = 2
	if s.space.spares == 0 {
		return false
	}
	_, end, err := readDir(dir.fd, name, 0, dots)
	return end && err == nil
}

// replaceDir carries out a Rename to the name of a directory. To keep that, it exchanges them first: so the name is
// always there, and all that can fail has been checked before anything is removed.
func (s *Server) replaceDir(from, to *file, r *rpc.Request, both ...rpc.Entry) error {
	if r.Flags&^unix.RENAME_WHITEOUT == 0 && rpc.Type(r.File) == unix.S_IFDIR && s.mayKeep(to, r.ToName) &&
		unix.Renameat2(from.fd, r.Name, to.fd, r.ToName, unix.RENAME_EXCHANGE) == nil {
		for _, e := range both { // XFS takes their new ".." for a change
			_ = s.files.with(e.File, false, func(f *file) error { return setTimes(f.fd, time.Time{}, e.Attr.Mtime) })
		}
		return s.endReplacement(from, r)
	}
	err := unix.Renameat2(from.fd, r.Name, to.fd, r.ToName, uint(r.Flags))
	if err == nil {
		s.gone(r.Other)
	}
	return err
}

// endReplacement removes the directory that replaceDir has exchanged, perhaps in the last server.
func (s *Server) endReplacement(from *file, r *rpc.Request) error {
	err := s.rmdir(from, r.Name, r.Other)
	if err == nil && r.Flags&unix.RENAME_WHITEOUT != 0 {
		err = unix.Mknodat(from.fd, r.Name, unix.S_IFCHR, 0)
	}
	return err
}

func (s *Server) rename(l *link, from *file, r *rpc.Request) error {
	if err := s.files.checkName(r.ToDir, r.ToName); err != nil {
		return err
	}
	return s.files.with(r.ToDir, false, func(to *file) error {
		old, err := s.files.target(from, r.Name)
		other, err2 := s.files.target(to, r.ToName)
		rename := func() error { return unix.Renameat2(from.fd, r.Name, to.fd, r.ToName, uint(r.Flags)) }
		switch err = cmp.Or(err, err2); {
		case err != nil:
		case other.File == r.File && !l.serving:
			if r.Flags&unix.RENAME_EXCHANGE == 0 && old.File == r.Other && rpc.Type(r.Other) == unix.S_IFDIR {
				err = s.endReplacement(from, r)
			}
		case old.File != r.File || old.File == "":
			err = unix.ENOENT
		case other.File != r.Other:
			err = unix.EEXIST
		case other.File == "" || r.Flags&unix.RENAME_EXCHANGE != 0:
			err = rename()
		case rpc.Type(other.File) != unix.S_IFDIR:
			err = s.unname(to, other, rename)
		default:
			err = s.replaceDir(from, to, r, old, other)
		}
		if err == nil && r.Flags&unix.RENAME_WHITEOUT != 0 {
			err = cmp.Or(ownWhiteout(from, to, r), s.stabilize(from.fd))
		}
		if err == nil {
			s.named(l, to, r.ToName, r)
		}
		return err
	})
}

// ownWhiteout gives the whiteout of a Rename to its caller. It may inherit the group of the directory that it was made
// in, which on XFS is the other one (xfs_rename_alloc_whiteout in fs/xfs/xfs_inode.c).
func ownWhiteout(from, to *file, r *rpc.Request) error {
	var fs unix.Statfs_t
	madeIn, gid := from, r.GID
	if unix.Fstatfs(from.fd, &fs) == nil && fs.Type == unix.XFS_SUPER_MAGIC {
		madeIn = to
	}
	if a, _, err := stat(madeIn.fd, ""); err == nil && a.Mode&unix.S_ISGID != 0 {
		gid = a.GID
	}
	return unix.Fchownat(from.fd, r.Name, int(r.UID), int(gid), unix.AT_SYMLINK_NOFOLLOW)
}
