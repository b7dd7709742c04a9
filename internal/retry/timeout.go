package retry

import (
	"context"
	"time"
)

// WithRunningTimeout is like context.WithTimeoutCause, for a process that may be stopped or frozen. However long such
// a pause lasts, it uses up at most a tenth of the timeout.
func WithRunningTimeout(ctx context.Context, d time.Duration, cause error) (context.Context, context.CancelFunc) {
	const steps = 10
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(d/steps, func() {
		for range steps - 1 {
			_ = Pause(ctx, d/steps) // returns at once after cancellation
		}
		cancel(cause)
	})
	return ctx, func() {
		timer.Stop()
		cancel(nil)
	}
}
