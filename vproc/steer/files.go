package steer

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/served"
)

// A regular file that stays is served (package served) through a relay, whose near ends are this daemon's own.

// guestFile is such a file on the node of its process.
type guestFile struct {
	*served.File
	conn *net.UnixConn
	key  string
}

// TakeFile is Take for a regular file. With stream its offset stays, too.
func (d *Departure) TakeFile(fd int, stream bool) ([]byte, error) {
	var offset int64
	info, err := proc.File(d.pid, fmt.Sprint("fdinfo/", fd))
	if _, failed := fmt.Sscanf(string(info), "pos: %d", &offset); failed != nil {
		return nil, cmp.Or(err, failed)
	}
	d.s.mu.Lock()
	g := d.s.guestFiles[served.MountOf(d.pid, fd)]
	d.s.mu.Unlock()
	if g != nil && g.Cached {
		return nil, errors.New("the file is on another node and is cached here")
	} else if g != nil {
		var description []byte
		err := sys.Control(g.conn, func(own int) (err error) {
			description, err = d.take(own, true, false,
				&File{Served: &Served{Key: g.key, Stream: g.Stream, Offset: offset}})
			return err
		})
		return description, err
	}
	var st unix.Stat_t
	user, failed := userOf(d.pid)
	file, err := unix.PidfdGetfd(d.pidfd, fd, 0)
	if err = cmp.Or(err, failed, unix.Fstat(file, &st)); err == nil && st.Mode&unix.S_IFMT != unix.S_IFREG {
		err = errors.New("not a regular file")
	}
	var ours net.Conn
	var theirs *os.File
	if err == nil {
		ours, theirs, err = sys.SocketPair(unix.SOCK_STREAM, "a file")
	}
	if err != nil {
		_ = unix.Close(file)
		return nil, err
	}
	defer func() { _ = theirs.Close() }()
	description := &Served{Key: rand.Text(), Stream: stream, Cached: d.Cache && !stream}
	d.s.serve(description.Key, file, user, ours)
	return d.take(int(theirs.Fd()), true, false, &File{Served: description})
}

// userOf is the effective user and group of a process, and its other groups.
func userOf(pid int) (user sys.Credentials, err error) {
	status, err := proc.File(pid, "status")
	_, err1 := fmt.Sscan(string(proc.Field(status, "Uid")), new(int), &user.UID)
	_, err2 := fmt.Sscan(string(proc.Field(status, "Gid")), new(int), &user.GID)
	for word := range bytes.FieldsSeq(proc.Field(status, "Groups")) {
		group, _ := strconv.ParseUint(string(word), 10, 32) // the kernel has written it
		user.Groups = append(user.Groups, uint32(group))
	}
	return user, cmp.Or(err, err1, err2)
}

// serve serves a file until the socket ends, and takes both. It writes as the user, for whom there may be a quota.
func (s *Steering) serve(key string, file int, user sys.Credentials, conn net.Conn) {
	s.mu.Lock()
	s.files[key] = file
	s.mu.Unlock()
	s.wg.Go(func() {
		if err := sys.As(user, func() error { served.Serve(file, conn); return nil }); err != nil {
			s.c.Log.Warn("cannot serve a file of a migrated process", "op", "steer", "err", err)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.files, key)
		_, _ = conn.Close(), unix.Close(file)
	})
}

// reopenFile takes the substitute of a relay, and returns a directory in which the file is; at home the file itself.
func (a *Arrival) reopenFile(description *Served, substitute int) (int, error) {
	s, near := a.s, os.NewFile(uintptr(substitute), "a file")
	defer func() { _ = near.Close() }()
	s.mu.Lock()
	defer s.mu.Unlock()
	if file, home := s.files[description.Key]; home {
		if !description.Stream {
			_, _ = unix.Seek(file, description.Offset, io.SeekStart) // it has been there
		}
		return dup(file)
	}
	conn, err := net.FileConn(near)
	if err != nil {
		return -1, err
	}
	f, dir, err := served.New(conn, description.Stream)
	if err != nil {
		return -1, errors.Join(err, conn.Close())
	}
	defer func() { _ = dir.Close() }()
	f.Cached, f.OutageWithin = description.Cached, s.c.OutageWithin
	g := &guestFile{f, conn.(*net.UnixConn), description.Key}
	s.guestFiles[f.Mount], a.files = g, append(a.files, f)
	s.wg.Go(func() {
		if err := f.Run(s.ctx); err != nil {
			s.c.Log.Debug("a file of another node", "op", "steer", "err", err)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.guestFiles[f.Mount] == g { // else a new mount has its number
			delete(s.guestFiles, f.Mount)
		}
	})
	return dup(int(dir.Fd()))
}
