package sysv

import (
	"context"
	"sync"
	"time"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/rate"
)

// dyingTime is how long a call is held whose process is about to be killed. It may live on, if its origin shuts down.
const dyingTime = 10 * time.Second

// guests is the processes that wait here from another node than their origin. SIGKILL ends the surrogate of such a one
// first, and its parent takes that for the end: from then on its calls must take nothing.
type guests struct {
	mu    sync.Mutex
	all   map[int32]*guest
	users rate.Shares
}

// charge counts a new guest against a user's share, if it fits. all.mu is held.
func (all *guests) charge(user uint32) bool {
	fits := all.users.Allows(user, maxDeputies)
	if fits {
		all.users.Add(user)
	}
	return fits
}

type guest struct {
	watched chan struct{}   // closed when its origin knows of it
	killed  context.Context // ends with its surrogate
	origin  context.Context // the life of that
	calls   sync.RWMutex    // each has it to read while it is with a deputy
}

// guest is the one of a PID, which is watched until its end.
func (s *Service) guest(pid int32, user uint32) (*guest, error) {
	all := &s.guests
	all.mu.Lock()
	defer all.mu.Unlock()
	if g := all.all[pid]; g != nil {
		return g, nil
	} else if !all.charge(user) {
		return nil, errno.New(errno.Full, "", 0, "%d migrated processes have waited here", len(all.all))
	}
	killed, kill := context.WithCancel(context.Background())
	origin := id.PID(pid).Home()
	g := &guest{watched: make(chan struct{}), killed: killed, origin: s.host.Life(origin)}
	began := s.undo.begin(func() {
		watched := sync.OnceFunc(func() { close(g.watched) })
		defer watched()
		s.undo.awaitEnd(origin, &Process{Pid: pid}, func(watchEvent) { watched() }, func(seen bool) {
			if seen { // else it has outlived its origin
				kill()
				g.calls.Lock()
				defer g.calls.Unlock()
			}
			all.mu.Lock()
			defer all.mu.Unlock()
			delete(all.all, pid)
			all.users.Remove(user)
		})
	})
	if !began {
		kill()
		all.users.Remove(user)
		return nil, errStopping
	}
	all.all[pid] = g
	return g, nil
}

// wait calls run with a context that ends when the guest is killed, too.
func (g *guest) wait(ctx context.Context, w *waiter, run func(context.Context) (*Reply, error)) (*Reply, error) {
	select {
	case <-g.watched:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	living, cancel := context.WithCancel(ctx)
	defer cancel()
	g.calls.RLock()
	defer context.AfterFunc(g.killed, cancel)()
	if g.killed.Err() != nil {
		cancel()
	}
	reply, err := run(living)
	if g.calls.RUnlock(); !reply.GetDone() && g.killed.Err() != nil {
		if w != nil {
			w.aside.Store(true)
		}
		sleep(ctx, dyingTime, g.origin.Done()) // else its node tries again
	}
	return reply, err
}

// sleep returns after a time, or when ctx or until ends.
func sleep(ctx context.Context, d time.Duration, until <-chan struct{}) {
	select {
	case <-until:
	case <-ctx.Done():
	case <-time.After(d):
	}
}
