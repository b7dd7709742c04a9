package interrupt

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// What a context does as it ends is over when release returns: a wait that begins
// then has its full time.
func TestBy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		var deadlines []time.Time
		late := make(chan struct{})
		release := By(ctx, func(d time.Time) error {
			if !d.IsZero() {
				<-late
			}
			deadlines = append(deadlines, d)
			return nil
		})
		cancel()
		released := make(chan struct{})
		go func() { release(); close(released) }()
		synctest.Wait()
		close(late)
		<-released
		if want := []time.Time{time.Unix(1, 0), {}}; !slices.Equal(deadlines, want) {
			t.Errorf("the deadlines were %v, want %v", deadlines, want)
		}
	})
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		By(ctx, func(d time.Time) error {
			t.Errorf("the deadline became %v by a context that ended later", d)
			return nil
		})()
		cancel()
		synctest.Wait()
	})
}
