package retry

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestUntil(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 9*time.Second)
		defer cancel()
		var pauses []time.Duration
		last, before := time.Now(), time.Duration(0)
		for pause := range Until(ctx, time.Second, 3*time.Second) {
			if took := time.Since(last); took < before/2 || took > before {
				t.Errorf("after %v, want %v at most and half of it at least", took, before)
			}
			last, before = time.Now(), pause
			pauses = append(pauses, pause)
		}
		if want := []time.Duration{time.Second, 2 * time.Second, 3 * time.Second, 3 * time.Second}; len(pauses) < 4 || !slices.Equal(pauses[:4], want) {
			t.Errorf("%v, want %v", pauses, want)
		}
		if ctx.Err() == nil {
			t.Error("it ended before its context")
		}
	})
}

func TestPause(t *testing.T) {
	why := errors.New("why")
	ctx, cancel := context.WithCancelCause(t.Context())
	if err := Pause(ctx, 0); err != nil {
		t.Error(err)
	}
	cancel(why)
	if err := Pause(ctx, time.Hour); !errors.Is(err, why) {
		t.Error(err)
	}
}

func TestNext(t *testing.T) {
	for pause, want := range map[time.Duration]time.Duration{1: 2, 4: 8, 6: 10, 10: 10, 30: 10} {
		if got := Next(pause, 10); got != want {
			t.Errorf("Next(%d, 10) = %d, want %d", pause, got, want)
		}
	}
}
