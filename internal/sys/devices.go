package sys

import (
	"fmt"
	"syscall"

	"golang.org/x/sys/unix"
)

// Acting is As with some capabilities in effect, as far as this process has them; user 0 has no others either.
func Acting(c Credentials, caps uint64, f func() error) error {
	return OnThread(func() error {
		if err := become(c); err != nil {
			return err
		}
		h, own := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, PermittedCaps()
		var d [2]unix.CapUserData
		for i := range d {
			d[i].Permitted, d[i].Effective = uint32(own>>(32*i)), uint32(own&caps>>(32*i))
		}
		if err := unix.Capset(&h, &d[0]); err != nil {
			return fmt.Errorf("capset: %w", err)
		}
		return f()
	})
}

// IoctlValue calls ioctl(2) with a number, for a request that takes no address.
func IoctlValue(fd int, request uintptr, value uint64) (int, error) {
	r, _, e := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(value))
	if e != 0 {
		return 0, e
	}
	return int(r), nil
}

// FlushesIO tells the kernel that writes to a disk wait for this process, so that it must not wait for these when it
// needs memory: PR_SET_IO_FLUSHER(2const). All threads must be able to take a signal. It needs CAP_SYS_RESOURCE and a
// program without cgo.
func FlushesIO() error {
	if _, _, e := syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0, 0); e != 0 {
		return fmt.Errorf("PR_SET_IO_FLUSHER: %w", e)
	}
	return nil
}
