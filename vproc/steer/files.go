package steer

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/served"
)

// A regular file that stays is served (package served) through a relay, whose near ends are this daemon's own.

// guestFile is such a file on the node of its process.
type guestFile struct {
	*served.File
	conn *served.Conn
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
	} else if d.Detach {
		return nil, errNeedsSource
	}
	var st unix.Stat_t
	user, failed := userOf(d.pid)
	file, err := unix.PidfdGetfd(d.pidfd, fd, 0)
	if err = cmp.Or(err, failed, unix.Fstat(file, &st)); err == nil && st.Mode&unix.S_IFMT != unix.S_IFREG {
		err = errors.New("not a regular file")
	}
	var channel [2]int
	if err == nil {
		channel, err = unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	}
	if err != nil {
		_ = unix.Close(file)
		return nil, err
	}
	defer func() { _ = unix.Close(channel[1]) }()
	description := &Served{Key: rand.Text(), Stream: stream, Cached: d.Cache && !stream}
	e, err := d.s.newEnd(&StoredEnd{Owner: true, Served: description, User: user.UID, Group: user.GID,
		Groups: user.Groups})
	if err = cmp.Or(err, e.store(channel[0], file), d.s.serve(e, channel[0], file)); err != nil {
		return nil, err
	}
	return d.take(channel[1], true, false, &File{Served: description})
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

// serve serves a file until the channel ends, and takes all its arguments. It writes as the user, for whom there may
// be a quota.
func (s *Steering) serve(e *channelEnd, channel, file int) error {
	conn, err := served.NewConn(channel, e.journal)
	if _ = unix.Close(channel); err != nil {
		e.drop()
		return errors.Join(err, unix.Close(file))
	}
	key, user := e.stored.Served.Key, e.stored.credentials()
	s.mu.Lock()
	s.files[key] = file
	s.mu.Unlock()
	s.wg.Go(func() {
		if err := sys.As(user, func() error { served.Serve(file, conn); return nil }); err != nil {
			s.c.Log.Warn("cannot serve a file of a migrated process", "op", "steer", "err", err)
		}
		e.drop()
		conn.Free()
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.files, key)
		_ = unix.Close(file)
	})
	return nil
}

// reopenFile takes the substitute of a relay, and returns a directory in which the file is; at home the file itself.
func (a *Arrival) reopenFile(description *Served, substitute int) (int, error) {
	s := a.s
	defer func() { _ = unix.Close(substitute) }()
	s.mu.Lock()
	defer s.mu.Unlock()
	if file, home := s.files[description.Key]; home {
		if !description.Stream {
			_, _ = unix.Seek(file, description.Offset, io.SeekStart) // it has been there
		}
		return dup(file)
	}
	e, failed := s.newEnd(&StoredEnd{Relay: a.newest, Served: description})
	conn, err := served.NewConn(substitute, e.journal)
	if err != nil {
		e.drop()
		return -1, cmp.Or(failed, err)
	}
	f, dir, err := served.New(conn, description.Stream)
	if err != nil {
		e.drop()
		conn.Free()
		return -1, err
	}
	defer func() { _ = dir.Close() }()
	device, terms := f.Device()
	e.stored.Mount, e.stored.Terms, a.files = f.Mount, wire.Append(nil, terms), append(a.files, f)
	err = sys.Control(device, func(fd int) error { return e.store(substitute, fd) })
	if s.runFile(e, f, conn); err != nil {
		return -1, err
	}
	return dup(int(dir.Fd()))
}

// resumeFile takes over a file that reopenFile has stored.
func (s *Steering) resumeFile(e *recoveredEnd) error {
	channel, device := e.fds[0], e.fds[1]
	var terms fuse.Terms
	if unmounted := sys.Events(device, 0) != 0; unmounted || !wire.Decode(e.stored.Terms, &terms) {
		e.discard()
		return nil
	}
	conn, err := served.NewConn(channel, e.journal)
	if err != nil {
		e.discard()
		return err
	}
	_, _ = unix.Close(channel), unix.SetNonblock(device, false) // which keeps it out of Go's poller
	f, err := served.Adopt(conn, e.stored.Served.Stream, os.NewFile(uintptr(device), "/dev/fuse"), terms)
	if err != nil {
		e.drop()
		conn.Free()
		return err
	}
	if f.Mount = e.stored.Mount; e.arrival != nil {
		e.arrival.files = append(e.arrival.files, f)
	} else {
		f.Start()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.runFile(e.channelEnd, f, conn)
	return nil
}

// runFile answers the kernel until the file is closed, and takes its arguments. The lock is held.
func (s *Steering) runFile(e *channelEnd, f *served.File, conn *served.Conn) {
	f.Cached, f.OutageWithin = e.stored.Served.Cached, s.c.OutageWithin
	g := &guestFile{f, conn, e.stored.Served.Key}
	s.guestFiles[f.Mount] = g
	s.wg.Go(func() {
		if err := f.Run(s.ctx); err != nil {
			s.c.Log.Debug("a file of another node", "op", "steer", "err", err)
		}
		e.drop()
		conn.Free()
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.guestFiles[f.Mount] == g { // else a new mount has its number
			delete(s.guestFiles, f.Mount)
		}
	})
}
