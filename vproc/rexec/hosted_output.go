package rexec

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/rexec/persist"
)

// interruptible writes to a shared file without changing its flags. It abandons an interrupted write if giveUp returns
// true.
type interruptible struct {
	file    *os.File
	giveUp  func() bool
	journal *persist.Caller // if not nil, the data is that of its current frame, and is written exactly once
}

func (w interruptible) Write(b []byte) (written int, err error) {
	write := func(fd int) (int, error) { return unix.Write(fd, b[written:]) }
	if w.journal != nil {
		write, written = w.journal.Write, len(b)-w.journal.Unwritten()
	}
	err = sys.Control(w.file, func(fd int) error {
		for written < len(b) {
			n, err := write(fd)
			if errors.Is(err, unix.EAGAIN) {
				_, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}, -1)
			}
			if written += max(n, 0); err != nil && !errors.Is(err, unix.EINTR) {
				return err
			} else if written < len(b) && w.giveUp() {
				return unix.EINTR
			}
		}
		return nil
	})
	return written, err
}
