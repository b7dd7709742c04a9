package sys

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// What Compare compares; see kcmp(2).
const (
	KcmpFile  = 0 // open file descriptions, by their descriptors
	KcmpVM    = 1
	KcmpFiles = 2
	KcmpFS    = 3

	kcmpEpoll = 7
)

// Compare orders what two threads have of a kind: it is 0 if they share it, else -1 or 1.
func Compare(tid1, tid2, kind, fd1, fd2 int) (int, error) {
	r, _, e := unix.Syscall6(unix.SYS_KCMP, uintptr(tid1), uintptr(tid2), uintptr(kind), uintptr(fd1), uintptr(fd2), 0)
	if e != 0 {
		return 0, e
	}
	return [...]int{0, -1, 1, 1}[r], nil
}

// Watches reports whether descriptor fd of a process is the file of a watch of the epoll of a holder: of the nth, from
// 0, that was added under a number.
func Watches(holder, epoll, number, nth, pid, fd int) bool {
	slot := [3]uint32{uint32(epoll), uint32(number), uint32(nth)}
	r, _, e := unix.Syscall6(unix.SYS_KCMP, uintptr(pid), uintptr(holder), kcmpEpoll, uintptr(fd),
		uintptr(unsafe.Pointer(&slot)), 0)
	return e == 0 && r == 0
}
