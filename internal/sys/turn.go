package sys

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
)

// TakeTurn waits for an exclusive lock on a file, which it creates. It is for work that must proceed even if /run is
// full: if the file cannot be opened, it succeeds without a lock.
func TakeTurn(ctx context.Context, path string) (unlock func(), err error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CREAT|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return func() {}, nil //nolint:nilerr // see above
	}
	// Closing alone would not unlock while a child that has yet to execute its program has the descriptor.
	unlock = func() { _, _ = unix.Flock(fd, unix.LOCK_UN), unix.Close(fd) }
	for range retry.Until(ctx, 100*time.Microsecond, time.Millisecond) {
		if err = unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB); err == nil {
			return unlock, nil
		}
	}
	unlock()
	return nil, fmt.Errorf("lock %s: %w", path, errors.Join(context.Cause(ctx), err))
}
