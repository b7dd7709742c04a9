package steer

import "golang.org/x/sys/unix"

// refuseRights makes sendmsg(2) fail with EPERM for processes that send descriptors to a socket, because a tcpRelay
// cannot carry them. It has no effect before Linux 6.16, or on a pipe.
func refuseRights(fd int) (restore func()) {
	was, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSRIGHTS)
	if err != nil || unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSRIGHTS, 0) != nil {
		return func() {}
	}
	return func() { _ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSRIGHTS, was) }
}
