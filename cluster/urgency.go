package cluster

import (
	"context"
	"log/slog"
	"os"
	"runtime"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/sys"
)

// urgency makes a node that is busy slow, and not dead: when half of its lease is over and
// was not renewed, this process gets the processor before all others, until it is renewed.
// It has no priority all the time, for it also moves the data of users' programs, which would
// hold up these.
type urgency struct {
	lease  time.Duration
	until  atomic.Int64 // when the lease ends (boottime); 0: there was none
	hasten func(on bool) error
	log    *slog.Logger
}

func newUrgency(lease time.Duration, log *slog.Logger) *urgency {
	// Several nodes may share a machine, each in a PID namespace. In real time each would
	// have the processor for longer than the others can wait (sched_rr_get_interval(2)).
	realTime := keeper.OnMachine()
	return &urgency{lease: lease, log: log, hasten: func(on bool) error { return sys.Hasten(on, realTime) }}
}

// look reports whether the lease should have been renewed by now, and when to look again.
func (u *urgency) look(now time.Duration) (late bool, again time.Duration) {
	until := time.Duration(u.until.Load())
	left := until - u.lease/2 - now
	return until != 0 && left < 0, max(left, u.lease/8)
}

// run looks after the lease until ctx ends. It waits in the kernel, on a thread of real
// time, so that it is on time when nothing else is.
func (u *urgency) run(ctx context.Context) {
	r, w, err := os.Pipe()
	if err != nil {
		u.log.Error("cannot monitor lease renewal", "op", "urgency", "err", err)
		return
	}
	defer func() { _ = r.Close() }()
	defer context.AfterFunc(ctx, func() { _ = w.Close() })()
	runtime.LockOSThread() // never unlocked: the thread, with its priority, ends with this goroutine
	if err := sys.RealTime(0); err != nil {
		u.log.Info("monitoring lease renewal without real-time priority", "op", "urgency", "err", err)
	}
	fds := []unix.PollFd{{Fd: int32(r.Fd()), Events: unix.POLLIN}}
	for was, before := false, false; ctx.Err() == nil; {
		late, again := u.look(boottime())
		if late || was || before { // once more afterwards: threads may have begun meanwhile
			if err := u.hasten(late); err != nil && late != was {
				u.log.Warn("cannot change the node daemon's priority", "op", "urgency", "err", err)
			}
		}
		switch {
		case late && !was:
			u.log.Info("the lease is renewed late: raising the node daemon's CPU priority until it is renewed",
				"op", "urgency")
		case was && !late:
			u.log.Info("the node daemon's CPU priority is normal again", "op", "urgency", "lease", u.until.Load() != 0)
		}
		was, before = late, was
		_, _ = unix.Poll(fds, int(again.Milliseconds()))
	}
}
