package api

import (
	"context"
	"errors"
	"time"

	"ssi/internal/retry"
)

// maxTries limits Repeat, because the request itself may be what crashes the daemon.
const maxTries = 16

// Repeat calls f, and again if it fails with ErrEnded. f must dial for itself, and be safe to repeat. PID 1 keeps the
// daemons' sockets, so the new connection waits for the next daemon.
func Repeat(ctx context.Context, f func() error) (err error) {
	tries := 0
	for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
		tries++
		if err = f(); !errors.Is(err, ErrEnded) || tries == maxTries {
			break
		}
	}
	return err
}

// Ask makes a call that is safe to repeat at the socket path. See Repeat.
func Ask(ctx context.Context, path, method string, params, result any) error {
	return Repeat(ctx, func() error {
		c, err := DialPath(ctx, path)
		if err != nil {
			return err
		}
		defer func() { _ = c.Close() }()
		return c.Call(ctx, method, params, result)
	})
}
