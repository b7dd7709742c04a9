package steer

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/vproc/socket"
)

// The members of a job's socket.Web are all in one Departure and one Arrival. Those that others can find follow the
// job like listeners do, so they get their names only after the commit. Arrival.End then connects and fills them,
// before the job runs. For what the source does with the old ones, see vacate.go.

// TakeMember is Take for a member of a job's web, or a socket of its backlogs. onCFS is as for TakeNamed.
func (d *Departure) TakeMember(fd int, web *socket.Web, onCFS bool) ([]byte, error) {
	inode, _ := sys.Inode(fd) // it is a socket
	if b := web.Backlog(inode); b != nil {
		return d.takePending(fd, b)
	}
	if err := cmp.Or(untold(fd), d.s.checkSettled(fd, inode)); err != nil {
		return nil, err
	}
	u, pid, err := web.Describe(fd, inode)
	if u.Type == unix.SOCK_DGRAM {
		err = cmp.Or(d.s.checkNoneEmpty(fd, u), err)
	} else if err == nil && u.Peer != 0 {
		err = describeClient(fd, pid, u)
	}
	if err != nil {
		return nil, err
	}
	if u.Listens {
		named, err := namedOf(fd)
		if err != nil {
			return nil, err
		}
		named.Omitted = u.Pending
		return d.keepNamed(fd, pid, onCFS, &File{Named: named, Member: u})
	} else if u.Hidden = hasHiddenFile(fd, pid); u.Hidden || len(u.Name) == 0 {
		return proto.Marshal(&File{Member: u})
	}
	named := &Named{Name: u.Name, Type: u.Type, Backlog: notListening, Omitted: uint32(len(u.Queue))}
	return d.keepNamed(fd, pid, onCFS, &File{Named: named, Member: u})
}

// checkSettled fails while the previous node of a socket may still send datagrams for it.
func (s *Steering) checkSettled(fd int, inode uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.forwarders[inode] != nil && !usock.Listens(fd) {
		return fmt.Errorf("the socket's previous node still has its name; %w", socket.ErrBusy)
	}
	return nil
}

// checkNoneEmpty fails if a socket may have an empty datagram. Once that has been peeked at, the kernel skips it
// unless it is the first (__skb_try_recv_from_queue), so the socket is remembered until its queue is found empty.
func (s *Steering) checkNoneEmpty(fd int, u *socket.Unix) error {
	first, _ := unix.IoctlGetInt(fd, unix.SIOCINQ) // it is a socket
	readable := sys.Events(fd, unix.POLLIN|unix.POLLRDHUP) == unix.POLLIN
	s.mu.Lock()
	defer s.mu.Unlock()
	if readable && first == 0 || len(u.Queue) > 0 && s.withEmpty[u.Inode] ||
		slices.ContainsFunc(u.Queue, func(d *socket.Datagram) bool { return len(d.Data) == 0 }) {
		s.withEmpty[u.Inode] = true
		return socket.ErrEmpty
	}
	delete(s.withEmpty, u.Inode)
	return nil
}

// CheckPeek fails if the result of usock.Peek may lack an empty datagram that an earlier one has shown.
func (d *Departure) CheckPeek(fd int, messages []usock.Message) error {
	inode, _ := sys.Inode(fd) // it is a socket
	s := d.s
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.withEmpty[inode] && sys.Events(fd, unix.POLLIN)&unix.POLLIN != 0:
		return socket.ErrEmpty
	case slices.ContainsFunc(messages, func(m usock.Message) bool { return len(m.Data) == 0 }):
		s.withEmpty[inode] = true
	default:
		delete(s.withEmpty, inode)
	}
	return nil
}

// describeClient notes who has made a pending connection. The kernel tells that only after accept(2).
func describeClient(fd, pid int, u *socket.Unix) error {
	var st unix.Stat_t
	user, err := userOf(pid)
	if err = cmp.Or(err, unix.Fstat(fd, &st)); err == nil && (st.Uid != user.UID || st.Gid != user.GID) {
		return fmt.Errorf("the socket's connection is not accepted yet, and may be another user's; %w", socket.ErrBusy)
	}
	u.User, u.Group, u.Groups = user.UID, user.GID, user.Groups
	return err
}

// hasHiddenFile reports whether a socket is bound to a file that no path leads to.
func hasHiddenFile(fd, pid int) bool {
	file, err := usock.FileOf(fd)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(file) }()
	return isHidden(file, pid)
}

// openMember makes the socket for a member, which the caller closes.
func (a *Arrival) openMember(u *socket.Unix) (fd int, err error) {
	if err := u.CheckRoom(); err != nil {
		return -1, err
	}
	fd, made := a.otherEnds[u.Inode]
	switch delete(a.otherEnds, u.Inode); {
	case made:
	case u.Paired:
		var ends [2]int
		if ends, err = usock.Pair(int(u.Type), u.User, u.Group, false); err == nil {
			fd, a.otherEnds[u.Peer] = ends[0], ends[1]
		}
	default:
		fd, err = unix.Socket(unix.AF_UNIX, int(u.Type)|unix.SOCK_CLOEXEC, 0)
	}
	if err != nil {
		return -1, err
	}
	if u.Hidden {
		var file int
		file, err = usock.Name(fd, string(u.Name))
		_ = unix.Close(file)
	}
	if err != nil {
		return -1, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// reopenMember is Reopen for a member that nobody can find.
func (a *Arrival) reopenMember(u *socket.Unix) (int, error) {
	fd, err := a.openMember(u)
	if err != nil {
		return -1, err
	}
	return a.addLinked(fd, u)
}

// wire completes the members after the commit. It can be repeated after a crash.
func (a *Arrival) wire() {
	var all []*socket.Wired
	for _, f := range a.linked {
		if f.member != nil {
			all = append(all, &socket.Wired{Unix: f.member, FD: f.fd})
		}
	}
	if len(all) == 0 {
		return
	}
	for _, f := range a.forwarders {
		a.s.follow(f)
	}
	if err := socket.Wire(all); err != nil {
		a.s.c.Log.Warn("cannot restore all Unix sockets of a job", "op", "steer", "err", err)
	}
	for _, m := range all {
		inode, _ := sys.Inode(m.FD) // it is a socket
		if i := slices.IndexFunc(a.forwarders, func(f *forwarder) bool { return f.inode == inode }); i >= 0 {
			for _, d := range m.Overflow {
				_, err := unix.Write(a.forwarders[i].unread[1], addressed(string(d.SenderName), d.Data))
				a.s.warnLost(err)
			}
		}
	}
}
