package sys

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// HasQuotas reports whether the file system of a file counts what users, groups or projects take (quotactl_fd(2)).
func HasQuotas(fd int) bool {
	const getInfo, kinds = 0x800005, 3 // Q_GETINFO
	var info [3]uint64                 // struct if_dqinfo
	for kind := range uintptr(kinds) {
		if _, _, e := unix.Syscall6(unix.SYS_QUOTACTL_FD, uintptr(fd), getInfo<<8|kind, 0,
			uintptr(unsafe.Pointer(&info)), 0, 0); e == 0 {
			return true
		}
	}
	return false
}
