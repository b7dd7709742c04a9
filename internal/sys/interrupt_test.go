package sys

import (
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// Any process of the same user can fill the signal queue. Interrupt must try again until there is room.
func TestInterruptWithFullSignalQueue(t *testing.T) {
	var thread Thread
	entered, result := make(chan struct{}), make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		defer thread.Enter()()
		close(entered)
		_, err := unix.Poll(nil, -1)
		result <- err
	}()
	<-entered
	var limit unix.Rlimit
	testkit.Must(t, unix.Getrlimit(unix.RLIMIT_SIGPENDING, &limit))
	restore := func() { testkit.Must(t, unix.Setrlimit(unix.RLIMIT_SIGPENDING, &limit)) }
	defer restore()
	testkit.Must(t, unix.Setrlimit(unix.RLIMIT_SIGPENDING, &unix.Rlimit{Max: limit.Max}))
	attempts := 0
	thread.Interrupt(func() bool {
		if attempts++; attempts == 3 {
			restore()
		}
		return len(result) > 0
	})
	if len(result) == 0 {
		t.Errorf("Interrupt gave up after %d attempts", attempts)
	}
}
