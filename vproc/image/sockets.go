package image

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/socket"
)

func isSocket(f *openFile) bool { return f.stat.Mode&unix.S_IFMT == unix.S_IFSOCK }

// A socket is one of unix(7) without a name whose peer, if it has one, is the process's, too. Values are its inode,
// its type, the inode of its peer or one of the following, how it is shut down, and user and group of that peer;
// Pieces is what it has received.
const unconnected, peerClosed = 0, 1

func describeSocket(s *Snapshot, f *openFile) error {
	name, err := unix.Getsockname(f.own)
	own, isUnix := name.(*unix.SockaddrUnix)
	if sharer := s.sharer(f); !isUnix {
		if sharer != 0 {
			return sharedWith(sharer)
		}
		return s.leave(f, true, errors.New("a socket of the network cannot be saved"))
	}
	kind, failed := unix.GetsockoptInt(f.own, unix.SOL_SOCKET, unix.SO_TYPE)
	_, alone := unix.Getpeername(f.own)
	switch named := own.Name != "" && own.Name != "@"; {
	case err != nil || failed != nil:
		return cmp.Or(err, failed)
	case named && (alone != nil || kind == unix.SOCK_DGRAM):
		return fmt.Errorf("others find it as %s, on this node only", own.Name)
	case number(f.info, "scm_fds", 10) != 0:
		return fmt.Errorf("descriptors are on their way through it; %w", socket.ErrBusy)
	}
	peer, shut := uint64(unconnected), uint64(0)
	if alone == nil {
		if peer, shut, err = s.peerOf(f); err != nil {
			return s.leaveSocket(f, err)
		}
	}
	user, group := socket.PeerOf(f.own)
	f.Values = []uint64{f.stat.Ino, uint64(kind), peer, shut, uint64(user), uint64(group)}
	f.Options = socket.Options(f.own)
	if err := sharedWith(s.sharer(f)); err != nil || peer == unconnected {
		return err
	}
	f.Pieces, err = sys.PeekSocket(f.own)
	return err
}

// leaveSocket is for a connected one of unix(7) that cannot be taken whole, for a reason.
func (s *Snapshot) leaveSocket(f *openFile, why error) error {
	sharer := s.sharer(f)
	if unread, _ := unix.IoctlGetInt(f.own, unix.SIOCINQ); sharer != 0 &&
		(unread > 0 || sys.Events(f.own, unix.POLLRDHUP) == 0) { // a relay would read what is for that
		return sharedWith(sharer)
	}
	return s.leave(f, sharer == 0, why)
}

// peerOf fails unless the peer of a socket goes with the process: sock_diag(7).
func (s *Snapshot) peerOf(f *openFile) (peer, shut uint64, err error) {
	if s.unixSockets == nil {
		all, err := netlink.UnixSocketDiagInfo()
		if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
			return 0, 0, fmt.Errorf("its peer is not known: %w", err)
		}
		s.unixSockets = map[uint64]*netlink.UnixDiagInfoResp{}
		for _, u := range all {
			s.unixSockets[uint64(u.DiagMsg.INode)] = u
		}
	}
	u := s.unixSockets[f.stat.Ino]
	if u == nil || u.Peer == nil || u.Shutdown == nil {
		return 0, 0, errors.New("its peer is not known")
	}
	if *u.Peer == 0 && sys.Events(f.own, 0)&unix.POLLHUP != 0 {
		return peerClosed, uint64(*u.Shutdown), nil
	}
	i := slices.IndexFunc(s.open, func(o *openFile) bool { return o.link == fmt.Sprintf("socket:[%d]", *u.Peer) })
	if i < 0 || s.sharer(f) != 0 || s.sharer(s.open[i]) != 0 {
		return 0, 0, errors.New("another process has its peer")
	}
	return uint64(*u.Peer), uint64(*u.Shutdown), nil
}

func reopenSocket(r *Restorer, f *File) (int, error) {
	inode, kind, peer := f.Values[0], int(f.Values[1])|unix.SOCK_CLOEXEC, f.Values[2]
	if peer == unconnected {
		fd, err := r.keep(unix.Socket(unix.AF_UNIX, kind, 0))
		if err != nil {
			return -1, err
		}
		return fd, socket.SetOptions(fd, f.Options)
	}
	if ends, made := r.pairs[inode]; made {
		return ends[0], nil
	}
	ends, err := socket.Pair(kind, uint32(f.Values[4]), uint32(f.Values[5]))
	if err != nil {
		return -1, err
	}
	r.pairs[peer], r.opened = [2]int{ends[1], ends[0]}, append(r.opened, ends[:]...)
	files := []*File{f}
	if i := slices.IndexFunc(r.Files, func(o *File) bool {
		return o.Kind == f.Kind && len(o.Values) == len(f.Values) && o.Values[0] == peer
	}); i >= 0 {
		files = append(files, r.Files[i])
	}
	for i, f := range files {
		err = cmp.Or(err, sendAll(ends[1-i], f.Pieces))
	}
	for i, f := range files {
		if err = cmp.Or(err, socket.SetOptions(ends[i], f.Options)); f.Values[3] != 0 {
			err = cmp.Or(err, unix.Shutdown(ends[i], int(f.Values[3])-1)) // RCV_SHUTDOWN is SHUT_RD + 1, and so on
		}
	}
	return ends[0], err
}

func sendAll(fd int, pieces [][]byte) error {
	const room = 1 << 29
	err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, room)
	for _, piece := range pieces {
		err = cmp.Or(err, unix.Sendto(fd, piece, unix.MSG_DONTWAIT, nil))
	}
	return err
}
