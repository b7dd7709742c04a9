package rexec

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"
)

// oneMirror is a Places with at most one mirror.
type oneMirror struct {
	Places
	pid    atomic.Int32
	status unix.WaitStatus
}

func (m *oneMirror) MirrorsOf(int32) []int32 { return []int32{m.pid.Load()} }

func (m *oneMirror) Mirror(_, _ int32, ws unix.WaitStatus) error {
	m.status = ws
	return nil
}

// The exit of a child can overtake the abort of its migration to the parent's node.
func TestChildExitWaitsForAbortedMigration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const parent, child, status = 1 << 22, 1<<22 + 1, 3 << 8 // no process has these PIDs
		places := &oneMirror{}
		env := &daemonEnv{handlers: &handlers{ctx: t.Context()}, c: DaemonConfig{Places: places},
			log: slog.New(slog.DiscardHandler)}
		mirrors := &childMirrors{daemonEnv: env,
			intermediates: &intermediateTable{daemonEnv: env, expected: map[int32]int{}}}
		aborted := mirrors.intermediates.expect(child)
		env.tasks.Go(func() { mirrors.apply(parent, childEvent{childStatus: childStatus{child, status}}) })
		synctest.Wait()
		places.pid.Store(child)
		aborted()
		if env.tasks.Wait(); places.status != status {
			t.Errorf("the parent sees status %#x, want %#x", places.status, status)
		}
	})
}
