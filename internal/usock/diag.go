package usock

import (
	"encoding/binary"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Diagnosis is what only sock_diag(7) tells of a socket of unix(7).
type Diagnosis struct {
	Peer     uint64 // its inode; 0: there is none, or it was closed or not yet accepted
	Shutdown int    // 1: it receives no more, 2: it sends no more, 3: both
	Backlog  int    // of one that listens
}

// Diagnose asks about one, in whatever network namespace it is.
func Diagnose(fd int) (d Diagnosis, err error) {
	const byFamily, showPeer, showQueues = 20, 0x04, 0x10 // SOCK_DIAG_BY_FAMILY, UDIAG_SHOW_
	inode, err := sys.Inode(fd)
	if err != nil {
		return d, err
	}
	diag, err := Beside(fd, unix.AF_NETLINK, unix.SOCK_RAW, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return d, err
	}
	defer func() { _ = unix.Close(diag) }()
	request, _ := binary.Append(nil, binary.NativeEndian, struct { // its size is fixed
		unix.NlMsghdr
		Family              [4]uint8
		States, Inode, Show uint32
		Cookie              int64
	}{unix.NlMsghdr{Len: unix.SizeofNlMsghdr + 24, Type: byFamily, Flags: unix.NLM_F_REQUEST},
		[4]uint8{unix.AF_UNIX}, ^uint32(0), uint32(inode), showPeer | showQueues, -1})
	if _, err := unix.Write(diag, request); err != nil {
		return d, err
	}
	answer := make([]byte, 256)
	n, _, err := unix.Recvfrom(diag, answer, unix.MSG_DONTWAIT)
	if err != nil {
		return d, err
	}
	if binary.NativeEndian.Uint16(answer[4:]) == unix.NLMSG_ERROR {
		return d, unix.Errno(-int32(binary.NativeEndian.Uint32(answer[unix.SizeofNlMsghdr:])))
	}
	const fixed = unix.SizeofNlMsghdr + 16 // and struct unix_diag_msg
	attributes, err := nl.ParseRouteAttr(answer[fixed:n])
	for _, a := range attributes {
		switch a.Attr.Type {
		case netlink.UNIX_DIAG_PEER:
			d.Peer = uint64(binary.NativeEndian.Uint32(a.Value))
		case netlink.UNIX_DIAG_RQLEN:
			d.Backlog = int(binary.NativeEndian.Uint32(a.Value[4:]))
		case netlink.UNIX_DIAG_SHUTDOWN:
			d.Shutdown = int(a.Value[0])
		}
	}
	return d, err
}

// Beside is socket(2) in the network namespace of another one.
func Beside(other, family, kind, protocol int) (int, error) {
	open := func() (int, error) { return unix.Socket(family, kind|unix.SOCK_CLOEXEC, protocol) }
	fd, err := open()
	if err != nil {
		return -1, err
	}
	ours, _ := Namespace(fd)
	if theirs, _ := Namespace(other); theirs == ours {
		return fd, nil
	}
	_ = unix.Close(fd)
	space, err := unix.IoctlRetInt(other, unix.SIOCGSKNS)
	if err != nil {
		return -1, err
	}
	defer func() { _ = unix.Close(space) }()
	fd = -1
	err = sys.OnThread(func() error {
		if err = unix.Setns(space, unix.CLONE_NEWNET); err == nil {
			fd, err = open()
		}
		return err
	})
	return fd, err
}

// Namespace names the network namespace of a socket.
func Namespace(fd int) (uint64, error) {
	return unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_NETNS_COOKIE)
}
