package usock

import (
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// PeerOf is the user and the group of the peer of a socket of unix(7); nobody's if it does not tell.
func PeerOf(fd int) (user, group uint32) {
	const none, nobody = 1<<32 - 1, 65534
	if c, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil && c.Uid != none {
		return c.Uid, c.Gid
	}
	return nobody, nobody
}

// Pair is socketpair(2) whose ends take each other for a user and a group, and not for root who makes them. With apart
// they are of sys.Apart.
func Pair(kind int, user, group uint32, apart bool) (ends [2]int, err error) {
	as := sys.As
	if apart {
		as = sys.Apart
	}
	err = as(sys.Credentials{UID: user, GID: group}, func() error {
		ends, err = unix.Socketpair(unix.AF_UNIX, kind|unix.SOCK_CLOEXEC, 0)
		return err
	})
	return ends, err
}
