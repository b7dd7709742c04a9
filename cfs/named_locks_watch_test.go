package cfs

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

// The command stops before the server's lease ends, and continues only after a timely confirmation.
func TestWatchLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		delays, start, got := []time.Duration{0, time.Second, time.Minute, 0}, time.Now(), ""
		lost := watchLock(t.Context(), func() error {
			if len(delays) == 0 {
				return unix.EIO
			}
			<-time.After(delays[0])
			delays = delays[1:]
			return nil
		}, func(sig unix.Signal) { got += fmt.Sprint(unix.SignalName(sig), " ", time.Since(start), " ") })
		if want := "SIGSTOP 7s SIGCONT 1m4s SIGSTOP 1m5s SIGKILL 1m5s "; got != want || !lost {
			t.Errorf("got %q (lost: %v), want %q", got, lost, want)
		}
	})
}
