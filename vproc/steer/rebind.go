package steer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/usock"
)

// With Departure.Detach, a listener with a node-local name follows its process much like one on CFS: see follow.go.
// Before the commit, the target checks that the name is free. After it, iod binds the substitute to the name, and the
// source frees the name at once. A listener whose file has been unlinked only gets a hidden name.

// vacateTime is how long an arrival waits for a name. The process may have left it here a moment ago.
const vacateTime = time.Second

// rebindingOf describes a listener of a process that is not on CFS.
func rebindingOf(fd, pid int, named *Named) (*Listening, error) {
	r := api.Rebinding{Name: named.Name, Type: int(named.Type), Backlog: int(named.Backlog), Server: pid}
	var err error
	if r.User, r.Group, r.Groups, err = serverOf(fd); err == nil && !usock.Abstract(string(named.Name)) {
		r.File, err = socketFileOf(fd, pid)
	}
	if err != nil {
		return nil, fmt.Errorf("socket %s: %w", named.Name, err)
	}
	l := &Listening{User: r.User, Group: r.Group, Groups: r.Groups}
	l.Rebinding, err = json.Marshal(r)
	return l, err
}

// socketFileOf describes the file to which a socket is bound. It returns nil if no path leads there.
func socketFileOf(fd, pid int) (*api.SocketFile, error) {
	file, err := usock.FileOf(fd)
	if err != nil {
		return nil, err
	}
	defer func() { _ = unix.Close(file) }()
	var own, st unix.Stat_t
	if err := unix.Fstat(file, &own); err != nil || isHidden(file, pid) {
		return nil, err
	}
	name, err := os.Readlink(fmt.Sprint("/proc/self/fd/", file))
	root := fmt.Sprintf("/proc/%d/root", pid)
	switch {
	case err != nil:
		return nil, err
	case !strings.HasPrefix(name, "/run/") && !strings.HasPrefix(name, "/tmp/"):
		return nil, errors.New("its file exists only on this node, and is neither in /run nor in /tmp")
	case own.Nlink > 1 || unix.Lstat(root+name, &st) != nil || st.Dev != own.Dev || st.Ino != own.Ino:
		return nil, errors.New("its file has another name, or is covered by a mount")
	}
	f := &api.SocketFile{Path: []byte(name), Inode: own.Ino}
	for ; filepath.Dir(name) != "/"; name = filepath.Dir(name) {
		if err := unix.Lstat(root+name, &st); err != nil {
			return nil, err
		}
		f.Owners = slices.Insert(f.Owners, 0, api.FileOwner{User: st.Uid, Group: st.Gid, Mode: st.Mode & 0o7777})
	}
	return f, nil
}

// isHidden reports whether the file of a socket is unlinked, or in a tmpfs that a process does not have, as after
// usock.Name.
func isHidden(file, pid int) bool {
	var st unix.Stat_t
	var fs unix.Statfs_t
	if err := unix.Fstat(file, &st); err != nil || st.Nlink == 0 {
		return err == nil
	}
	device := fmt.Sprintf("%d:%d", unix.Major(st.Dev), unix.Minor(st.Dev))
	mounts, err := proc.File(pid, "mountinfo")
	return err == nil && unix.Fstatfs(file, &fs) == nil && fs.Type == unix.TMPFS_MAGIC &&
		!slices.ContainsFunc(proc.Mounts(string(mounts)), func(m proc.Mount) bool { return m.Dev == device })
}

// rebinds reports whether a listener follows its process although it is not on CFS.
func (n *Named) rebinds() bool { return len(n.GetFollows().GetRebinding()) > 0 }

// rebinding returns the request for iod. It reports false if clients cannot reach the listener by a name.
func (n *Named) rebinding() (r api.Rebinding, reachable bool) {
	err := json.Unmarshal(n.Follows.Rebinding, &r)
	return r, err == nil && (r.File != nil || usock.Abstract(string(r.Name)))
}

func (s *Steering) askIOD(method string, request any) error {
	ctx, cancel := context.WithTimeout(s.ctx, adoptTime)
	defer cancel()
	return api.Ask(ctx, keeper.IODSocket, method, request, &struct{}{})
}

// checkRebind fails if a listener cannot get its name on this node.
func (s *Steering) checkRebind(named *Named) (err error) {
	r, reachable := named.rebinding()
	if !reachable {
		return nil
	}
	ctx, cancel := context.WithTimeout(s.ctx, vacateTime)
	defer cancel()
	err = context.Canceled
	for range retry.Until(ctx, time.Millisecond, lookTime) {
		if err = s.askIOD(api.MethodSocketCheck, r); err == nil {
			break
		}
	}
	return err
}

// rebind is follow for a listener with a node-local name. It can be repeated after a crash.
func (s *Steering) rebind(f *forwarder, fd int) error {
	r, reachable := f.rebinding()
	var failed error
	if name, _ := usock.Names(fd); reachable && name == "" {
		r.PID, r.FD = os.Getpid(), fd
		failed = s.askIOD(api.MethodSocketRebind, r)
	}
	if name, _ := usock.Names(fd); name == "" {
		// The socket is in this node's network namespace, where an abstract name cannot be hidden.
		hidden := string(f.Name)
		if usock.Abstract(hidden) {
			hidden = "abstract"
		}
		file, _ := usock.Name(fd, hidden) // fails if iod has bound the socket after all
		_ = unix.Close(file)
	}
	if err := f.listen(fd); err != nil {
		return errors.Join(failed, err)
	}
	if f.file, _ = usock.FileOf(fd); reachable && isHidden(f.file, r.Server) {
		return errors.Join(errors.New("its clients must still connect on the previous node"), failed)
	}
	f.followed = true
	return unix.Sendto(f.channel, []byte{hasFollowed}, unix.MSG_NOSIGNAL, nil)
}

// freeName is leaveHome for a listener with a node-local name. The connections in its queue are still passed on.
func (s *Steering) freeName(l *left) {
	if !l.followed.Load() {
		s.unlinkFile(l.stored.Named)
	}
	l.followed.Store(true)
	_ = unix.Shutdown(l.listener, unix.SHUT_RD) // it is a socket
}

// unlinkFile removes the node-local file of a socket that has left, if it has one.
func (s *Steering) unlinkFile(named *Named) {
	if r, _ := named.rebinding(); r.File != nil {
		if err := s.askIOD(api.MethodSocketUnlink, r.File); err != nil && s.ctx.Err() == nil {
			s.c.Log.Warn("cannot remove the file of a socket that has moved", "op", "steer",
				"name", string(r.File.Path), "err", err)
		}
	}
}
