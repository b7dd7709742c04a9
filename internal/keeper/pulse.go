package keeper

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Pulse leaves PulseFD, a pipe to PID 1, to one thread that has a table of descriptors of its own. So the pipe is
// closed as soon as this process is killed, also if other threads sleep in the kernel and keep theirs open.
// It is called before anything is opened: the thread keeps what is open then, and ends with the process.
func Pulse() error {
	done := make(chan error)
	go func() {
		_ = sys.OnThread(func() error {
			done <- unix.Unshare(unix.CLONE_FILES)
			select {}
		})
	}()
	if err := errors.Join(<-done, unix.Close(PulseFD)); err != nil {
		return fmt.Errorf("exit notification for PID 1: %w", err)
	}
	return nil
}
