package usock

import (
	"golang.org/x/sys/unix"

	"ssi/internal/sockdiag"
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
	inode, err := sys.Inode(fd)
	if err != nil {
		return d, err
	}
	open := func(family, kind, protocol int) (int, error) { return Beside(fd, family, kind, protocol) }
	s, err := sockdiag.FindUnix(open, uint32(inode))
	return Diagnosis{Peer: uint64(s.Peer), Shutdown: int(s.Shutdown), Backlog: int(s.Backlog)}, err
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
