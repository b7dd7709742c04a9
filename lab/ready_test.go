package lab

import (
	"context"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestAwaitSpareCPU(t *testing.T) {
	const cpus, limit = 2, time.Minute
	for name, tc := range map[string]struct {
		busy     time.Duration // how long the lab uses all CPUs
		err      error
		min, max time.Duration
	}{
		"idle":       {max: time.Second},
		"busy":       {busy: 5 * time.Second, min: 5 * time.Second, max: 6 * time.Second},
		"overloaded": {busy: time.Hour, min: limit, max: limit},
		"unknown":    {busy: time.Hour, err: os.ErrNotExist},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			began := time.Now()
			awaitSpareCPU(ctx, cpus, func() (time.Duration, error) {
				return cpus * min(time.Since(began), tc.busy), tc.err
			})
			if took := time.Since(began); took < tc.min || took > tc.max {
				t.Errorf("%s: waited %v, want %v to %v", name, took, tc.min, tc.max)
			}
		})
	}
}
