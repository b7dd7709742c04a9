// Package interrupt lets a context end what waits at a file or connection, which knows
// deadlines only. It has one goroutine while a context ends, for which release waits, and
// no lock. It must never leave a deadline behind that strikes a later wait.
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
