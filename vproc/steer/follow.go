package steer

import (
	"cmp"
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/special"
	"ssi/internal/sys"
	"ssi/internal/usock"
)

// A listener on CFS follows its process. After the commit the substitute is bound to the real file, so for a moment
// two nodes are its home, and both lead to the process. The forwarder then says hasFollowed; the node that was left is
// the home no more, and closes its socket when the clients that were on their way have come.

const (
	// adoptTime is how long the process waits for the roles iod and cfs; then its listener stays where it was.
	adoptTime = 2 * time.Second
	// drainTime is how long a thread may take from the check of its permission to the listener.
	drainTime = 2 * time.Second
)

// listeningOf describes a listener on CFS; nil if it cannot follow.
func listeningOf(fd int) *Listening {
	file, err := usock.FileOf(fd)
	if err != nil {
		return nil
	}
	defer func() { _ = unix.Close(file) }()
	l := &Listening{File: string(special.AtHome(file))}
	if l.User, l.Group, l.Groups, err = serverOf(fd); err != nil || l.File == "" {
		return nil
	}
	return l
}

// serverOf returns whom the clients of a listener take for their peer, or the owner of another socket.
func serverOf(fd int) (user, group uint32, groups []uint32, err error) {
	if !usock.Listens(fd) {
		var st unix.Stat_t
		err = unix.Fstat(fd, &st)
		return st.Uid, st.Gid, nil, err
	}
	user, group = usock.PeerOf(fd)
	groups, err = sys.PeerGroups(fd)
	return user, group, groups, err
}

// follow gives a substitute its name if it has none: the real one, or else a hidden one.
func (s *Steering) follow(f *forwarder) {
	fd := f.nameless
	if f.nameless = -1; fd < 0 {
		return
	}
	defer func() {
		s.warnLost(f.save())
		_ = unix.Close(fd)
	}()
	if f.rebinds() {
		if err := s.rebind(f, fd); err != nil {
			s.c.Log.Warn("a socket could not follow its job", "op", "steer", "name", string(f.Name), "err", err)
		}
		return
	} else if f.findHidden(fd) {
		return
	}
	ctx, cancel := context.WithTimeout(s.ctx, adoptTime)
	defer cancel()
	err := special.Adopt(ctx, special.Adoption{File: special.File(f.Follows.File), Name: f.Name, PID: os.Getpid(),
		FD: fd, Backlog: int(f.Backlog), User: f.Follows.User, Group: f.Follows.Group, Groups: f.Follows.Groups})
	if err != nil && f.hide(fd) == nil { // which fails if it is bound
		s.c.Log.Info("a socket could not follow its migrated process", "op", "steer", "name", string(f.Name),
			"err", err)
		return
	}
	// One that it has left here before would be found when it is closed, and its connections would go round.
	s.shutLeft(func(l *left) bool { return l.file == f.Follows.File })
	if f.file, err = usock.FileOf(fd); err == nil {
		err = f.listen(fd) // that role may have died just then
	}
	if f.followed = true; err == nil {
		err = special.SetHome(f.file, true)
	}
	if err == nil {
		err = unix.Sendto(f.channel, []byte{hasFollowed}, unix.MSG_NOSIGNAL, nil)
	}
	if err != nil {
		s.c.Log.Warn("a socket that has moved", "op", "steer", "name", string(f.Name), "err", err)
	}
}

// findHidden reports whether a daemon that crashed in follow had hidden the substitute, and completes that.
func (f *forwarder) findHidden(fd int) bool {
	file, err := usock.FileOf(fd)
	var fs unix.Statfs_t
	if err != nil || unix.Fstatfs(file, &fs) != nil || fs.Type != unix.TMPFS_MAGIC {
		_ = unix.Close(file)
		return false
	}
	f.file, _ = file, f.listen(fd) // after a failure, the first connection ends the forwarder
	return true
}

// leaveHome has the clients of this node ask the others for a listener, which is shut down after drainTime.
func (s *Steering) leaveHome(l *left) {
	if l.stored.Named.rebinds() {
		s.freeName(l)
		return
	} else if l.file == "" || l.draining != nil {
		return
	}
	s.mu.Lock()
	s.draining[l] = true
	s.mu.Unlock()
	l.draining = time.AfterFunc(drainTime, func() { s.shutLeft(func(o *left) bool { return o == l }) })
	if l.followed.Load() { // an earlier daemon did the rest, and the process may have returned since
		return
	}
	file, err := usock.FileOf(l.listener)
	if err == nil {
		err = cmp.Or(special.SetHome(file, false), unix.Close(file))
	}
	if l.followed.Store(err == nil); err != nil && s.ctx.Err() == nil {
		l.draining.Stop()
		s.c.Log.Warn("a socket that has moved", "op", "steer", "err", err)
	}
}

// shutLeft has some listeners that have followed take no more connections.
func (s *Steering) shutLeft(which func(*left) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for l := range s.draining {
		if which(l) {
			_ = unix.Shutdown(l.listener, unix.SHUT_RD) // it is a socket
		}
	}
}

// forgetLeft is for one that is about to be closed; it may have followed without a word.
func (s *Steering) forgetLeft(l *left) {
	if s.leaveHome(l); l.draining != nil {
		l.draining.Stop()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.draining, l)
}
