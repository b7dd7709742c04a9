package sys

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
)

// pidReleaseTimeout limits the wait for a PID that no task has. A session can keep such a PID indefinitely.
const pidReleaseTimeout = 2 * time.Second

// ReusePID calls clone, which creates a process or thread with the given ID. It repeats the call while that fails with
// EEXIST although no task or process group has the ID.
//
// Since Linux 6.15, release_task in kernel/exit.c removes a task and notifies the parent before it frees the ID.
// No event marks that moment.
func ReusePID(pid int, clone func() error) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), pidReleaseTimeout)
	defer cancel()
	absent := func(pid int) bool { return errors.Is(unix.Kill(pid, 0), unix.ESRCH) }
	for range retry.Until(ctx, 100*time.Microsecond, 20*time.Millisecond) {
		if err = clone(); !errors.Is(err, unix.EEXIST) || !absent(pid) || !absent(-pid) {
			break
		}
	}
	return err
}
