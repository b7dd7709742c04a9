package sys

import (
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// KeepOnly gives this thread its own descriptor table with only fd, the standard streams, and what the Go runtime's
// poller may need. If the process is killed while the thread sleeps in the kernel, its other files are then still
// closed. Use it inside OnThread, and before the process has opened any user's file, whose close could wait.
func KeepOnly(fd int) error {
	const low = 64 // the poller's descriptors are among the first that a program opens
	if err := unix.CloseRange(uint(max(fd+1, low)), ^uint(0)>>32, unix.CLOSE_RANGE_UNSHARE); err != nil {
		return os.NewSyscallError("close_range", err)
	}
	for other := 3; other < max(fd, low); other++ {
		link, _ := os.Readlink("/proc/thread-self/fd/" + strconv.Itoa(other)) // empty if it is not open
		if other != fd && link != "anon_inode:[eventpoll]" && link != "anon_inode:[eventfd]" {
			_ = unix.Close(other)
		}
	}
	return nil
}
