package server

import (
	"bytes"
	"encoding/binary"
	"errors"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

// checkName refuses what would lead out of a directory, or into the server's own.
func (t *files) checkName(dir rpc.Handle, name string) error {
	switch {
	case rpc.Type(dir) != unix.S_IFDIR:
		return unix.ENOTDIR
	case len(name) > rpc.MaxName:
		return unix.ENAMETOOLONG
	case name == "" || name == "." || name == ".." || strings.ContainsAny(name, "/\x00"):
		return unix.EINVAL
	case dir == t.rootHandle && name == rpc.StateDir:
		return unix.EPERM
	}
	return nil
}

// warm has the inodes of names read from the disk while other clients go on.
func (s *Server) warm(dir *file, names []string) {
	s.mu.Unlock()
	defer s.mu.Lock()
	for _, name := range names {
		if s.files.checkName(dir.handle, name) == nil {
			_, _, _ = stat(dir.fd, name)
		}
	}
}

// lookup is the entries of names. The client of a link gets the read tokens with them that cost nobody anything.
func (s *Server) lookup(l *link, dir rpc.Handle, names []string) (entries []rpc.Entry, err error) {
	if len(names) == 0 {
		return nil, nil
	}
	entries = make([]rpc.Entry, 0, len(names))
	err = s.files.with(dir, false, func(d *file) error {
		for _, name := range names {
			e, err := rpc.Entry{}, s.files.checkName(dir, name)
			if err == nil {
				e, err = s.files.entry(d.fd, name)
			}
			if err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EPERM) {
				return err
			}
			e.Name = name
			entries = append(entries, e)
		}
		for i := 0; i < len(entries) && l != nil && l.current(); i++ {
			s.offer(l, d, &entries[i])
		}
		return nil
	})
	return entries, err
}

// offer adds the read token to an entry that was made under Server.mu, if that is free. A directory's comes with its
// changed names; who may write by mmap(2) takes none.
func (s *Server) offer(l *link, dir *file, e *rpc.Entry) {
	e.Others = s.uses(e.File, l.session)
	if e.File == "" || rpc.Type(e.File) == unix.S_IFDIR || l.uses[e.File]&rpc.Writing != 0 ||
		s.mappings.damaged(e.File) || !s.tokens.TryAcquire(l.node, e.File, token.Read) {
		return
	}
	// By its name: to open it would cost more than all the rest. After an error it has none.
	xattrs, _ := sized(func(b []byte) (int, error) { return unix.Llistxattr(dir.path()+"/"+e.Name, b) })
	e.Token, e.Traits = token.Read, e.Traits|xattrTraits(xattrs)
}

// list answers List. The offsets are those of the file system, which hold while names come and go.
func (s *Server) list(l *link, dir *file, r *rpc.Request, reply *rpc.Reply) error {
	s.mu.Unlock()
	found, end, err := readDir(dir.fd, ".", r.Offset, int(min(r.Length, rpc.MaxList)))
	s.mu.Lock()
	if err != nil {
		return err
	}
	var names []string
	for _, e := range found {
		if s.files.checkName(dir.handle, e.Name) == nil {
			names = append(names, e.Name)
		}
	}
	s.warm(dir, names)
	entries, err := s.lookup(l, dir.handle, names)
	if err != nil {
		return err
	}
	reply.Entries = make([]rpc.Entry, 0, len(found))
	for _, e := range found {
		if len(entries) > 0 && entries[0].Name == e.Name {
			entries[0].Next = e.Next
			e, entries = entries[0], entries[1:]
		}
		if e.File != "" || e.Name == "." || e.Name == ".." {
			reply.Entries = append(reply.Entries, e)
		}
	}
	if end {
		reply.Count = 1
	}
	return nil
}

// readDir is up to so many names of a directory from an offset on, with their inode numbers (getdents(2)).
func readDir(at int, dir string, offset uint64, most int) (found []rpc.Entry, end bool, err error) {
	fd, err := openDir(at, dir)
	if err != nil {
		return nil, false, err
	}
	defer closeFD(fd)
	if _, err := unix.Seek(fd, int64(offset), unix.SEEK_SET); err != nil {
		return nil, false, err
	}
	buf := make([]byte, 8<<10)
	for {
		n, err := unix.Getdents(fd, buf)
		if err != nil || n == 0 {
			return found, err == nil, err
		}
		for b := buf[:n]; len(b) > 0; b = b[binary.NativeEndian.Uint16(b[16:]):] {
			if len(found) == most {
				return found, false, nil
			}
			name, _, _ := bytes.Cut(b[19:], []byte{0})
			found = append(found, rpc.Entry{Name: string(name), Next: binary.NativeEndian.Uint64(b[8:]),
				Attr: rpc.Attr{Ino: binary.NativeEndian.Uint64(b), Mode: uint32(b[18]) << 12}})
		}
	}
}
