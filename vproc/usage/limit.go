package usage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
)

// limitTime is how often Limit looks; the limit is in seconds.
const limitTime = time.Second / 2

// Limit does what the kernel would about RLIMIT_CPU if it had counted the time on other nodes, until ctx ends. To
// lower the limit instead would show, and hold for children. A limit that a process gets later is noticed when the
// ledger changes next.
func Limit(ctx context.Context) error {
	if err := os.Mkdir(string(here), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return fmt.Errorf("watch %s: %w", here, err)
	}
	changes := os.NewFile(uintptr(fd), string(here))
	defer func() { _ = changes.Close() }()
	defer context.AfterFunc(ctx, func() { _ = changes.Close() })()
	if _, err := unix.InotifyAddWatch(fd, string(here), unix.IN_MOVED_TO); err != nil {
		return fmt.Errorf("watch %s: %w", here, err)
	}
	for events := make([]byte, 1<<16); ctx.Err() == nil; _ = retry.Pause(ctx, limitTime) {
		watched := false
		for pid, more := range AllUncounted() {
			watched = more.Own.time() > 0 && limit(pid) || watched
		}
		if !watched {
			_, _ = changes.Read(events) // or ctx has ended
		}
	}
	return nil
}

// limit is check_process_timers of kernel/time/posix-cpu-timers.c, and reports whether the process has a limit.
func limit(pid int) bool {
	var l unix.Rlimit
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(pidfd) }()
	if unix.Prlimit(pid, unix.RLIMIT_CPU, nil, &l) != nil || l.Cur == unix.RLIM_INFINITY {
		return false
	}
	a, err := Read(pid)
	switch seconds := uint64(a.Own.time() / time.Second); {
	case err != nil:
	case seconds >= l.Max:
		_ = unix.PidfdSendSignal(pidfd, unix.SIGKILL, nil, 0)
	case seconds >= l.Cur:
		l.Cur++
		_, _ = unix.Prlimit(pid, unix.RLIMIT_CPU, &l, nil), unix.PidfdSendSignal(pidfd, unix.SIGXCPU, nil, 0)
	}
	return true
}
