// Package retry implements exponential backoff with jitter. The delay doubles up to a limit, to avoid overloading
// the peer. Each delay is randomly shortened by up to half, so that nodes affected by the same failure do not retry
// together. Every wait ends when its context is canceled.
package retry

import (
	"context"
	"iter"
	"math/rand/v2"
	"time"
)

// Until yields for each attempt until ctx ends: at once, after a pause of first, and then after twice
// as long as before, at most last. What it yields is the longest time to the next attempt.
func Until(ctx context.Context, first, last time.Duration) iter.Seq[time.Duration] {
	return func(yield func(time.Duration) bool) {
		for pause := first; yield(pause) && Pause(ctx, pause-rand.N(pause/2+1)) == nil; pause = Next(pause, last) {
		}
	}
}

// Next returns the delay that follows pause, at most last. It adds no jitter. It is for loops that cannot use Until
// because they reset the delay, or wait for more than a context.
func Next(pause, last time.Duration) time.Duration { return min(2*pause, last) }

// Pause waits for d. An error is the cause why ctx ended before.
func Pause(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(d):
		return nil
	}
}
