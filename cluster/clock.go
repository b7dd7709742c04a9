package cluster

import (
	"context"
	"time"

	"ssi/internal/retry"
	"ssi/internal/sys"
)

// boottime is the clock that leases are measured with: it goes on while the
// machine sleeps (clock_gettime(2), CLOCK_BOOTTIME).
func boottime() time.Duration { return sys.Boottime() }

// pause waits for d or until ctx ends.
func pause(ctx context.Context, d time.Duration) { _ = retry.Pause(ctx, d) }

// every calls f now and then every d until ctx ends.
func every(ctx context.Context, d time.Duration, f func()) {
	ticker := time.NewTicker(d)
	defer ticker.Stop()
	for ctx.Err() == nil {
		f()
		select {
		case <-ctx.Done():
		case <-ticker.C:
		}
	}
}
