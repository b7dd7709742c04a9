package mounts

import (
	"errors"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestFailedExportIsReportedAndRetried(t *testing.T) {
	var x NFSExports
	for i, step := range []struct {
		elapsed      time.Duration
		result, want error
	}{{0, unix.EIO, unix.EIO}, {0, nil, unix.EIO}, {retryDelay, nil, nil}, {retryDelay, unix.EIO, nil}} {
		x.last.at = x.last.at.Add(-step.elapsed)
		if err := x.Update(func([]string) error { return step.result }, []string{"/srv"}); !errors.Is(err, step.want) {
			t.Errorf("step %d: %v, want %v", i, err, step.want)
		}
	}
}
