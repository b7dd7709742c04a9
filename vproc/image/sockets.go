package image

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/vproc/inject"
	"ssi/vproc/socket"
)

func isSocket(f *openFile) bool { return f.stat.Mode&unix.S_IFMT == unix.S_IFSOCK }

// A socket is one of unix(7) that nobody can find by a name, and whose peer, if it has one, is the process's, too.
// Values are its inode, its type, the inode of its peer or one of the following, how it is shut down, user and group
// of that peer, and in a job its PID. Pieces is what it has received, Path its name, and Data that of its peer.
const kindSocket, unconnected, peerClosed = "socket", 0, 1

func describeSocket(s *Snapshot, f *openFile) error {
	family, err := unix.GetsockoptInt(f.own, unix.SOL_SOCKET, unix.SO_DOMAIN)
	if family != unix.AF_UNIX {
		if err := sharedWith(s.sharer(f)); err != nil {
			return err
		} else if s.keeper != nil && socket.IsLowLevel(f.own) {
			return s.describeLowLevel(f)
		} else if s.inBacklog(f.link) {
			f.Kind = kindSteered
			f.Data, err = s.keeper.TakeMember(f.own, s.set.web, false)
			return err
		}
		return s.leave(f, true, errors.New("a network socket cannot be saved"))
	}
	if s.inWeb(f.link) {
		return s.describeMember(f)
	}
	kind, failed := unix.GetsockoptInt(f.own, unix.SOL_SOCKET, unix.SO_TYPE)
	_, alone := unix.Getpeername(f.own)
	name, peerName := usock.Names(f.own)
	switch {
	case err != nil || failed != nil:
		return cmp.Or(err, failed)
	case name != "" && alone != nil:
		return s.leaveNamed(f, name, kind)
	case name == "" && kind == unix.SOCK_DGRAM && isSystemLog(peerName) && (s.Job != nil || s.keeper == nil):
		return describeLog(f, peerName)
	case name+peerName != "" && kind == unix.SOCK_DGRAM: // they are no pair
		return s.leaveSocket(f, fmt.Errorf("the socket or its peer is bound to %s", cmp.Or(name, peerName)))
	}
	peer, shut := uint64(unconnected), uint64(0)
	if alone == nil {
		if peer, shut, err = s.peerOf(f); err != nil {
			return s.leaveSocket(f, err)
		}
	} else {
		d, _ := usock.Diagnose(f.own) // it fails without the module unix_diag
		shut = uint64(d.Shutdown)
	}
	user, group := usock.PeerOf(f.own)
	f.Values = []uint64{f.stat.Ino, uint64(kind), peer, shut, uint64(user), uint64(group)}
	f.Path, f.Data = []byte(name), []byte(peerName)
	// Only a job's tasks all exist before any is restored. In a group, Join could take the PID of a later member.
	if c, err := unix.GetsockoptUcred(f.own, unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil && s.InJob() {
		f.Values = append(f.Values, uint64(c.Pid))
	}
	f.Options, err = socket.Options(f.own)
	if err := cmp.Or(sharedWith(s.sharer(f)), err); err != nil || peer == unconnected {
		return err
	}
	if f.carries() { // findPassed has looked
		f.Kind = kindCarrier
		return nil
	}
	messages, err := s.peekQueue(f.own)
	for _, m := range messages {
		f.Pieces = append(f.Pieces, m.Data)
	}
	return err
}

// checkSocketSettings fails if a socket that will be made again has a setting that cannot be read. Only an Inspector
// can detect that.
func (s *Snapshot) checkSocketSettings() error {
	byProcess := map[int]map[int]string{} // queued descriptors are held by this process
	for _, f := range s.open {
		if s.survey.inspector == nil || !isSocket(f) || f.Stream != 0 {
			continue
		}
		if byProcess[f.pid] == nil {
			found, err := s.survey.inspector.SocketSettings(f.pid)
			if err != nil {
				return fmt.Errorf("%s: %w", f, err)
			}
			byProcess[f.pid] = found
		}
		if name := byProcess[f.pid][f.fd]; name != "" {
			return fmt.Errorf("%s: the socket has %s, which cannot be saved or migrated", f, name)
		}
	}
	return nil
}

// peekChecker is a Keeper that remembers earlier snapshots; see steer.Departure.CheckPeek.
type peekChecker interface {
	CheckPeek(fd int, messages []usock.Message) error
}

// peekQueue is like usock.Peek, but includes all empty datagrams, or fails if some are known to be missing.
func (s *Snapshot) peekQueue(fd int) ([]usock.Message, error) {
	messages, err := usock.Peek(fd)
	complete := false
	if err == nil {
		messages, complete, err = socket.AddEmpty(s.survey.inspector, fd, messages)
	}
	if checker, is := s.keeper.(peekChecker); is && err == nil && !complete {
		err = checker.CheckPeek(fd, messages)
	}
	return messages, err
}

// leaveNamed is for one of unix(7) that has a name, and no peer.
func (s *Snapshot) leaveNamed(f *openFile, name string, kind int) (err error) {
	switch sharer := s.sharer(f); {
	case s.keeper == nil:
		return fmt.Errorf("the socket is bound to %s, and a named socket cannot be saved", name)
	case sharer != 0:
		return sharedWith(sharer)
	case f.carries():
		return fmt.Errorf("descriptors are queued in the socket; %w", socket.ErrBusy)
	case kind != unix.SOCK_DGRAM && !usock.Listens(f.own):
		return fmt.Errorf("the socket is bound to %s, but is neither listening nor connected; %w",
			name, socket.ErrBusy)
	}
	f.Kind = kindSteered
	f.Data, err = s.keeper.TakeNamed(f.own, s.boundOnCFS(f))
	return err
}

// leaveSocket is for a connected one of unix(7) that cannot be taken whole, for a reason.
func (s *Snapshot) leaveSocket(f *openFile, why error) error {
	if f.carries() {
		return fmt.Errorf("descriptors are queued in the socket, and %w; %w", why, socket.ErrBusy)
	}
	sharer := s.sharer(f)
	if unread, _ := unix.IoctlGetInt(f.own, unix.SIOCINQ); sharer != 0 &&
		(unread > 0 || sys.Events(f.own, unix.POLLRDHUP) == 0) { // a relay would read what is for that
		return sharedWith(sharer)
	}
	return s.leave(f, sharer == 0, why)
}

// peerOf fails unless the peer of a socket goes with the process.
func (s *Snapshot) peerOf(f *openFile) (peer, shut uint64, err error) {
	d, err := usock.Diagnose(f.own)
	if err != nil {
		return 0, 0, fmt.Errorf("cannot identify the socket's peer: %w", err)
	}
	// A connection has no peer before it is accepted either. A datagram socket does not notice that its peer closes.
	kind, _ := unix.GetsockoptInt(f.own, unix.SOL_SOCKET, unix.SO_TYPE) // describeSocket has read it
	if d.Peer == 0 && (kind == unix.SOCK_DGRAM || sys.Events(f.own, 0)&unix.POLLHUP != 0) {
		return peerClosed, uint64(d.Shutdown), nil
	}
	link := fmt.Sprintf("socket:[%d]", d.Peer)
	i := slices.IndexFunc(s.open, func(o *openFile) bool { return o.link == link })
	if i < 0 || s.sharer(f) != 0 || s.sharer(s.open[i]) != 0 {
		return 0, 0, errors.New("another process holds the socket's peer")
	}
	return d.Peer, uint64(d.Shutdown), nil
}

func reopenSocket(r *Restorer, f *File) (int, error) {
	inode, kind, peer := f.Values[0], int(f.Values[1])|unix.SOCK_CLOEXEC, f.Values[2]
	if peer == unconnected {
		fd, err := r.keep(unix.Socket(unix.AF_UNIX, kind, 0))
		if err != nil {
			return -1, err
		}
		return fd, finishSocket(fd, f)
	}
	if ends, made := r.pairs[inode]; made {
		return ends[0], nil
	}
	own := f.peerEnd() // unless the peer can tell
	if i := slices.IndexFunc(r.Files, func(o *File) bool { return o.isConnected() && o.Values[0] == peer }); i >= 0 {
		own = r.Files[i].peerEnd()
	}
	own.Name = string(f.Path)
	ends, err := r.join(kind, own, f.peerEnd())
	if err != nil {
		return -1, err
	}
	r.pairs[inode], r.opened = ends, append(r.opened, ends[:]...)
	r.pairs[peer] = [2]int{ends[1], ends[0]}
	return ends[0], nil
}

// join is like usock.Join. If the process has made the pair, it does so again, because only that gives SO_PEERCRED the
// PID of a living process.
func (r *Restorer) join(kind int, a, b usock.End) (ends [2]int, err error) {
	const unchanged = -1
	self := usock.End{User: uint32(r.Credentials.Users[1]), Group: uint32(r.Credentials.Groups[1]), PID: r.p.PID}
	if a != self || b != self {
		return usock.Join(kind, a, b)
	}
	var create, discard inject.Batch
	numbers := make([]byte, 8)
	create.Call("set its group", unix.SYS_SETRESGID, unchanged, self.Group, unchanged)
	create.Call("set its user", unix.SYS_SETRESUID, unchanged, self.User, unchanged)
	create.Call("socketpair", unix.SYS_SOCKETPAIR, unix.AF_UNIX, kind, 0, numbers)
	create.Call("become root again", unix.SYS_SETRESUID, unchanged, 0, unchanged)
	create.Call("become root again", unix.SYS_SETRESGID, unchanged, 0, unchanged)
	if err := r.p.Main().Run(&create); err != nil {
		return ends, err
	}
	var errs [2]error
	for i := range ends {
		fd := int(binary.NativeEndian.Uint32(numbers[4*i:]))
		ends[i], errs[i] = r.p.File(fd)
		discard.Call("close", unix.SYS_CLOSE, fd)
	}
	if err = cmp.Or(errs[0], errs[1], r.p.Main().Run(&discard)); err != nil {
		usock.CloseAll(ends[:])
	}
	return ends, err
}

func (f *File) isConnected() bool {
	return (f.Kind == kindSocket || f.Kind == kindCarrier) && len(f.Values) >= 6 && f.Values[2] != unconnected
}

// peerEnd returns what a connected socket knows about its peer.
func (f *File) peerEnd() usock.End {
	e := usock.End{Name: string(f.Data), User: uint32(f.Values[4]), Group: uint32(f.Values[5])}
	if len(f.Values) > 6 {
		e.PID = int(f.Values[6])
	}
	return e
}

// finishSocket gives a socket its options, and shuts it down as it was.
func finishSocket(fd int, f *File) error {
	err := socket.SetOptions(fd, f.Options)
	if f.Values[3] != 0 {
		err = cmp.Or(err, unix.Shutdown(fd, int(f.Values[3])-1)) // RCV_SHUTDOWN is SHUT_RD + 1, and so on
	}
	return err
}

// fillSockets gives the connected ones what they had received, and then what would be in the way of that.
func (r *Restorer) fillSockets() (err error) {
	connected := slices.DeleteFunc(slices.Clone(r.Files), func(f *File) bool { return !f.isConnected() })
	for _, f := range connected {
		err = cmp.Or(err, r.sendAll(r.pairs[f.Values[0]][1], f))
	}
	for _, f := range connected {
		err = cmp.Or(err, finishSocket(r.pairs[f.Values[0]][0], f))
	}
	if err != nil {
		return fmt.Errorf("restore its socket queues: %w", err)
	}
	return nil
}
