package shared

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay"
)

// A listener that leaves its node with a job gets the same name on the target, whether or not that name is shared. It
// replaces a proxy or a stale file of the same user.

// offerOf describes the name that a listener is to get.
func offerOf(r api.Rebinding) (*Offer, error) {
	if r.File == nil && usock.Abstract(string(r.Name)) {
		return &Offer{Name: r.Name, Owner: &Owner{User: r.User, Group: r.Group}}, nil
	} else if r.File == nil || !isPath(string(r.File.Path)) {
		return nil, unix.EINVAL
	}
	if _, rest := split(string(r.File.Path)); !fs.ValidPath(rest) || len(r.File.Owners) != strings.Count(rest, "/")+1 {
		return nil, unix.EINVAL
	}
	var owners []*Owner
	for _, o := range r.File.Owners {
		owners = append(owners, &Owner{User: o.User, Group: o.Group, Mode: o.Mode})
	}
	return &Offer{Name: r.File.Path, Owner: owners[len(owners)-1], Directories: owners[:len(owners)-1]}, nil
}

// replaces reports whether a listener would take the place of a proxy. s.placing is held.
func (s *Sockets) replaces(o *Offer) bool {
	p := s.proxies[string(o.Name)]
	return p != nil && p.Owner.GetUser() == o.Owner.GetUser()
}

// checkRebind fails if rebind would. It changes nothing.
func (s *Sockets) checkRebind(_ context.Context, r api.Rebinding) (none struct{}, err error) {
	o, err := offerOf(r)
	if err != nil {
		return none, err
	}
	t := openTops(s.inView)
	defer t.close()
	s.placing.Lock()
	defer s.placing.Unlock()
	switch {
	case s.replaces(o):
		return none, nil
	case r.File != nil:
		return none, t.checkBind(o)
	}
	probe, err := unix.Socket(unix.AF_UNIX, r.Type|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return none, err
	}
	defer func() { _ = unix.Close(probe) }()
	if err = usock.BindAbstract(probe, string(o.Name)); errors.Is(err, unix.EADDRINUSE) {
		err = errTaken
	}
	return none, err
}

// rebind binds a listener.
func (s *Sockets) rebind(_ context.Context, r api.Rebinding) (none struct{}, err error) {
	o, err := offerOf(r)
	if err != nil {
		return none, err
	}
	fd, err := sys.CopyFile(r.PID, r.FD)
	if err != nil {
		return none, fmt.Errorf("get the socket: %w", err)
	}
	defer func() { _ = unix.Close(fd) }()
	defer s.poke()
	if err := s.bindListener(fd, o, string(r.Name)); err != nil {
		return none, err
	}
	if inode, err := sys.Inode(fd); err == nil && r.Type != unix.SOCK_DGRAM && s.shares(string(o.Name)) {
		l := &Listener{Owner: &Owner{User: r.User, Group: r.Group}, Pid: int32(r.Server), Since: sys.Monotonic()}
		s.update(func() { s.kept.Listeners[uint32(inode)] = l })
	}
	if r.Backlog < 0 {
		return none, nil
	}
	server := sys.Identity{UID: r.User, EUID: r.User, GID: r.Group, EGID: r.Group, Groups: r.Groups}
	return none, relay.Listen(server, fd, r.Backlog)
}

// bindListener binds a socket to an offer's name. called is the name that the socket had.
func (s *Sockets) bindListener(fd int, o *Offer, called string) error {
	t := openTops(s.inView)
	defer t.close()
	s.placing.Lock()
	defer s.placing.Unlock()
	if s.replaces(o) {
		s.remove(string(o.Name))
	}
	if usock.Abstract(string(o.Name)) {
		return usock.BindAbstract(fd, called)
	}
	dir, err := t.prepare(o)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(dir) }()
	if base := path.Base(string(o.Name)); !isPath(called) || path.Base(called) != base ||
		s.inView(func() error { return bindByPath(fd, dir, called, o.Owner) }) != nil {
		return bindIn(fd, dir, base, o.Owner)
	}
	return nil
}

// bindByPath binds a socket by an absolute path, which getsockname(2) then returns, if that leads into dir. The path
// may have symbolic links, so the calling thread keeps no more rights than the owner has.
func bindByPath(fd, dir int, name string, o *Owner) error {
	unix.Umask(int(^o.GetMode() & 0o777))
	if err := sys.Assume(sys.Identity{EUID: o.GetUser(), EGID: o.GetGroup()}); err != nil {
		return err
	}
	var want, found unix.Stat_t
	parent, _ := path.Split(name)
	if err := errors.Join(unix.Fstat(dir, &want), unix.Stat(parent, &found)); err != nil {
		return err
	} else if want.Dev != found.Dev || want.Ino != found.Ino {
		return unix.ENOENT
	}
	return unix.Bind(fd, &unix.SockaddrUnix{Name: name})
}

// unlink removes the file of a listener that has left, unless another one has replaced it.
func (s *Sockets) unlink(_ context.Context, f api.SocketFile) (none struct{}, err error) {
	if !isPath(string(f.Path)) {
		return none, unix.EINVAL
	}
	t := openTops(s.inView)
	defer t.close()
	s.placing.Lock()
	defer s.placing.Unlock()
	parent, base := path.Split(string(f.Path))
	dir, err := t.open(parent)
	if err == nil {
		defer func() { _ = unix.Close(dir) }()
		var st unix.Stat_t
		if err = unix.Fstatat(dir, base, &st, unix.AT_SYMLINK_NOFOLLOW); err == nil && isSocket(&st) &&
			st.Ino == f.Inode {
			err = unix.Unlinkat(dir, base, 0)
		}
	}
	if s.poke(); errors.Is(err, unix.ENOENT) {
		err = nil
	}
	return none, err
}
