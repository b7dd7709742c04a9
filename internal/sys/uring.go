package sys

import (
	"os"

	"golang.org/x/sys/unix"
)

// SubmitUring submits the next entries of an io_uring(7) instance, and waits for as many completions.
func SubmitUring(fd int, count uint32) (submitted uint32, _ error) {
	const getEvents = 1 // IORING_ENTER_GETEVENTS
	n, _, e := unix.Syscall6(unix.SYS_IO_URING_ENTER, uintptr(fd), uintptr(count), uintptr(count), getEvents, 0, 0)
	if e != 0 {
		return 0, os.NewSyscallError("io_uring_enter", e)
	}
	return uint32(n), nil
}
