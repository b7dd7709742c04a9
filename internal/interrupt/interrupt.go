// Package interrupt lets a context cancel blocked I/O on a file or connection that supports only deadlines. One
// goroutine runs during cancellation, and release waits for it. There are no locks. The package must never leave a
// deadline set that would affect later I/O.
package interrupt

import (
	"context"
	"time"
)

// By makes the end of ctx interrupt what waits. set is the SetDeadline of a file or
// connection, or that of its reads or writes. release, which is called once, leaves no
// deadline that ctx set: its end may come in the very moment in which the wait is over, and
// must not strike the next one.
func By(ctx context.Context, set func(time.Time) error) (release func()) {
	struck := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(struck)
		_ = set(time.Unix(1, 0))
	})
	return func() {
		if !stop() {
			<-struck
			_ = set(time.Time{})
		}
	}
}
