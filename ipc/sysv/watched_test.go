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

// A process that is younger than the adjustments has only reused the PID.
func TestWatchOfReusedPID(t *testing.T) {
	var w watched
	var answers []*Process
	old := &Process{Pid: int32(unix.Getpid()), MinAge: int64(24 * time.Hour)}
	testkit.Must(t, w.watch(t.Context(), old, func(p *Process) error { answers = append(answers, p); return nil }))
	if len(answers) != 1 || !answers[0].GetEnded() {
		t.Errorf("answers %v, want only the end", answers)
	}
}
