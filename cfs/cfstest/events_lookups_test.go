package cfstest_test

import (
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// No event is lost while programs look up the names that are being replayed.
func TestEventsBesideLookups(t *testing.T) {
	const self, named = unix.SizeofInotifyEvent, 2 * unix.SizeofInotifyEvent // the sizes of events
	c := Start(t, Options{})
	shellOn(t, c, 2, "mkdir -p a/d b")
	s := newSpectator(0)
	defer s.close()
	if !s.watch(c.Dir(2)+"/a") || !s.watch(c.Dir(2)+"/b") || !s.watch(c.Dir(2)+"/a/d") {
		t.Fatal("cannot watch the directories")
	}
	var lookups sync.WaitGroup
	var done atomic.Bool
	defer lookups.Wait()
	defer done.Store(true)
	lookups.Go(func() {
		for !done.Load() {
			for _, name := range []string{"/a/d", "/a/e", "/b/d", "/a/f", "/b/f"} {
				os.Lstat(c.Dir(2) + name)
			}
		}
	})
	move := func(from, to string) func() error {
		return func() error { return os.Rename(c.Dir(1)+from, c.Dir(1)+to) }
	}
	steps := []struct {
		change func() error
		want   int
	}{
		{move("/a/d", "/a/e"), 2*named + self},
		{move("/a/e", "/b/d"), 2*named + self},
		{move("/b/d", "/a/d"), 2*named + self},
		{func() error { return os.Symlink("x", c.Dir(1)+"/a/f") }, named},
		{move("/a/f", "/b/f"), 2 * named},
		{func() error { return os.Remove(c.Dir(1) + "/b/f") }, named},
	}
	for i := range 20 * len(steps) {
		c.Alive()
		step := steps[i%len(steps)]
		testkit.Must(t, step.change())
		for got := 0; got != step.want; {
			const patience = testkit.Patience / 2
			if n, _ := unix.Poll([]unix.PollFd{{Fd: int32(s), Events: unix.POLLIN}}, int(patience/time.Millisecond)); n == 0 {
				t.Fatalf("change %d (step %d) has caused %d bytes of events, want %d", i, i%len(steps), got, step.want)
			} else if n > 0 {
				n, err := unix.Read(int(s), make([]byte, page))
				testkit.Must(t, err)
				got += n
			}
		}
	}
}
