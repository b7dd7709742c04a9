package spawn

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
)

// lockSuffix turns the path of the daemon's socket into that of a file which clients lock during each request.
const lockSuffix = ".lock"

// BetweenRequests calls restart while no client waits for the daemon with the socket at path. A client cannot repeat
// an interrupted request, because its process may exist. If a request hangs, restart is called anyway, and that
// request fails.
func BetweenRequests(path string, restart func() error) error {
	ctx, cancel := context.WithTimeout(context.Background(), maxWait)
	defer cancel()
	if unlock, err := lockRequests(ctx, path); err == nil {
		defer unlock()
	}
	return restart()
}

// lockRequests excludes other requests and planned restarts until unlock is called.
func lockRequests(ctx context.Context, path string) (unlock func(), err error) {
	fd, err := unix.Open(path+lockSuffix, unix.O_RDONLY|unix.O_CREAT|unix.O_CLOEXEC, 0o600)
	if err != nil { // commands must start even if /run is full; a restart then makes one fail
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
	return nil, fmt.Errorf("lock %s: %w", path+lockSuffix, errors.Join(context.Cause(ctx), err))
}
