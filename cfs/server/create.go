package server

import (
	"errors"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

// create carries out Create, and sets r.File. With a spare inode comes its write token.
func (s *Server) create(l *link, dir *file, r *rpc.Request) error {
	if r.File == "" {
		return s.createAnew(l, dir, r)
	}
	err := s.takeSpare(l, dir, r)
	if err == nil && l.serving {
		s.tokens.TryAcquire(l.node, r.File, token.Write) // nobody else knows it
		if rpc.Type(r.File) == unix.S_IFDIR {
			s.history.of(r.File)
		}
	}
	return err
}

// takeSpare names an inode whose number the client has told its programs already.
func (s *Server) takeSpare(l *link, dir *file, r *rpc.Request) error {
	if err := s.files.checkName(r.Dir, r.ToName); err != nil {
		return err
	}
	var err error
	spare, known := l.spares[r.ToName]
	if !known {
		spare, err = s.files.entry(l.dir, r.ToName)
	}
	switch {
	case errors.Is(err, unix.ENOENT) && !l.serving:
		return s.files.with(r.File, false, func(*file) error { return nil })
	case err != nil || spare.File != r.File:
		return unix.ESTALE
	}
	f, err := s.files.getNamed(r.File, l.dir, r.ToName)
	if err != nil {
		return err
	}
	defer s.files.put(f)
	if err = f.initialize(r, spare.Attr, r.Mode); err == nil && r.Name == "" {
		err = s.orphan(l.dir, r.ToName, r.File)
	} else if err == nil {
		err = unix.Renameat2(l.dir, r.ToName, dir.fd, r.Name, unix.RENAME_NOREPLACE)
	}
	if err == nil {
		delete(l.spares, r.ToName)
	}
	return err
}

// initialize gives a new inode its owner, mode and times.
func (f *file) initialize(r *rpc.Request, is rpc.Attr, mode uint32) error {
	set := rpc.Request{Flags: rpc.SetAtime | rpc.SetMtime, UID: r.UID, GID: r.GID, Mode: mode, Atime: r.Time,
		Time: r.Time}
	if is.UID != r.UID || is.GID != r.GID {
		set.Flags |= rpc.SetUID | rpc.SetGID
	}
	if (is.Mode^mode)&0o7777 != 0 && rpc.Type(f.handle) != unix.S_IFLNK {
		set.Flags |= rpc.SetMode
	}
	return f.setattr(&set)
}

// createAnew makes an inode in its directory, from which it may inherit.
func (s *Server) createAnew(l *link, dir *file, r *rpc.Request) error {
	at, name := dir.fd, r.Name
	_, err := unix.Fgetxattr(dir.fd, defaultACL, nil)
	inherits, mode := err == nil, r.Mode&0o777
	switch r.Mode & unix.S_IFMT {
	case unix.S_IFDIR:
		err = unix.Mkdirat(at, name, mode)
	case unix.S_IFLNK:
		err = unix.Symlinkat(string(r.Data), at, name)
	default:
		if name != "" {
			err = unix.Mknodat(at, name, r.Mode&unix.S_IFMT|mode, int(r.Rdev))
		} else if at, err = unix.Openat(at, ".", unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, mode); err == nil {
			defer closeFD(at)
		}
	}
	if err != nil && (!errors.Is(err, unix.EEXIST) || l.serving) {
		return err
	}
	e, err := s.files.entry(at, name)
	if err != nil {
		return err
	}
	mode &^= r.Flags
	if inherits {
		mode = e.Attr.Mode & 0o777
	}
	err = s.files.with(e.File, false, func(f *file) error { return f.initialize(r, e.Attr, mode|r.Mode&0o7000) })
	if err == nil && name == "" {
		err = s.keep(at, "", e.File)
	} else if err != nil && name != "" { // over the quota of its owner
		s.files.forget(e.File)
		_ = remove(at, name)
	}
	if err != nil {
		return err
	}
	r.File = e.File
	return s.stabilize(at)
}

// stabilize puts a new inode on the disk, by its directory or itself: a replay would make another one. It lets go of
// Server.mu; nobody else can look at the directory before its token is given back, which comes later in this stream.
func (s *Server) stabilize(fd int) error {
	s.mu.Unlock()
	defer s.mu.Lock()
	return s.syncCopies(unix.Fsync, fd)
}

func remove(dir int, name string) error {
	if err := unix.Unlinkat(dir, name, 0); !errors.Is(err, unix.EISDIR) {
		return err
	}
	return unix.Unlinkat(dir, name, unix.AT_REMOVEDIR)
}
