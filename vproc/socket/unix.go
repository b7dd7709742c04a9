package socket

import (
	"golang.org/x/sys/unix"
)

// NameOf is the name in an address of unix(7), "@" before an abstract one; "": there is none.
func NameOf(a unix.Sockaddr) string {
	if u, is := a.(*unix.SockaddrUnix); is && u.Name != "@" {
		return u.Name
	}
	return ""
}

// Listens reports whether a socket of any family does.
func Listens(fd int) bool {
	listens, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ACCEPTCONN)
	return listens != 0
}
