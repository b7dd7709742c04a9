package sysv

import (
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/testkit"
)

// A call must not overtake the cleanup on its object's node, and must not depend on that of other nodes.
func TestFlushForSlowNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &watched{marked: true}
		testkit.Must(t, w.open())
		ended, err := unix.Eventfd(1, unix.EFD_CLOEXEC) // readable, like the pidfd of a process that has ended
		testkit.Must(t, err)
		defer func() { _, _ = unix.Close(ended), unix.Close(w.epoll) }()
		w.pids[1] = true
		cleanedUp := w.add(1, ended, 2, nil)
		testkit.Must(t, w.flushFor(t.Context(), 3))
		if err := w.flushFor(t.Context(), 2); !errno.Is(err, errno.Timeout) {
			t.Errorf("before the cleanup: %v", err)
		}
		time.AfterFunc(cleanupTime/2, cleanedUp)
		testkit.Must(t, w.flushFor(t.Context(), 2))
	})
}
