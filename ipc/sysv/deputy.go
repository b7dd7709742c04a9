package sysv

import (
	"context"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/rate"
	"ssi/internal/sys"
)

// maxDeputies is how many work at a time, and keptDeputies how many stay for further calls.
const maxDeputies, keptDeputies = 4096, 4

// job is a call in somebody's name.
type job struct {
	*operation
	who  sys.Identity
	wait bool
	// waiter is told who has it; nil unless it is to wait for a semaphore.
	waiter *waiter
}

// deputy is a thread that makes the calls of others. It has a list for SEM_UNDO of its own.
type deputy struct {
	work   chan func()
	user   uint32 // who is charged for it while it is taken
	thread sys.Thread
	who    *sys.Identity // that it has now; of its thread
}

// deputies is all of them.
type deputies struct {
	wg sync.WaitGroup

	mu     sync.Mutex
	idle   []*deputy
	taken  int
	users  rate.Shares
	closed bool
}

// take is one that has nothing to undo. It must be given back.
func (all *deputies) take(user uint32) (*deputy, error) {
	all.mu.Lock()
	defer all.mu.Unlock()
	switch {
	case all.closed:
		return nil, errno.New(errno.Unavailable, "", 0, "iod is stopping")
	case !all.users.Allows(user, maxDeputies):
		return nil, errno.New(errno.Full, "", 0, "%d processes of other nodes wait here or have SEM_UNDO", all.taken)
	}
	all.taken++
	all.users.Add(user)
	if last := len(all.idle) - 1; last >= 0 {
		d := all.idle[last]
		all.idle, d.user = all.idle[:last], user
		return d, nil
	}
	d := &deputy{work: make(chan func()), user: user}
	all.wg.Go(func() { _ = sys.OnThread(d.serve) })
	return d, nil
}

func (all *deputies) give(d *deputy) {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.users.Remove(d.user)
	if all.taken--; all.closed || len(all.idle) >= keptDeputies {
		close(d.work)
	} else {
		all.idle = append(all.idle, d)
	}
}

func (all *deputies) busy() int {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.taken
}

// close returns when all have been given back, and have ended.
func (all *deputies) close() {
	all.mu.Lock()
	for _, d := range all.idle {
		close(d.work)
	}
	all.idle, all.closed = nil, true
	all.mu.Unlock()
	all.wg.Wait()
}

// run has any of them do a job.
func (all *deputies) run(ctx context.Context, j job) (*Reply, error) {
	d, err := all.take(j.who.EUID)
	if err != nil {
		return nil, err
	}
	defer all.give(d)
	return d.run(ctx, j)
}

func (d *deputy) serve() error {
	undoAll()
	defer d.thread.Enter()()
	for f := range d.work {
		f()
	}
	return nil
}

// undoAll gives this thread an empty list for SEM_UNDO, and undoes what is on the one that it had if nobody shares
// that, as its end would (ksys_unshare in kernel/fork.c). It needs no right, and no memory.
func undoAll() { _ = unix.Unshare(unix.CLONE_SYSVSEM) }

// do calls f on its thread.
func (d *deputy) do(f func()) {
	done := make(chan struct{})
	d.work <- func() {
		defer close(done)
		f()
	}
	<-done
}

// run does a job. If ctx ends while that waits, it is not done.
func (d *deputy) run(ctx context.Context, j job) (reply *Reply, err error) {
	reply = &Reply{}
	done := make(chan struct{})
	d.work <- func() {
		defer close(done)
		if err = d.become(j.who); err != nil {
			return
		}
		if j.waiter != nil {
			j.waiter.tid.Store(int32(unix.Gettid()))
		}
		for ctx.Err() == nil { // the signals of the runtime interrupt it, too
			if reply = j.make(j.wait); reply.GetDone() || !j.wait {
				return
			}
		}
	}
	select {
	case <-done:
	case <-ctx.Done():
		d.thread.Interrupt(func() bool { return closed(done) })
		<-done
	}
	if err == nil && !reply.GetDone() {
		err = context.Cause(ctx)
	}
	return reply, err
}

func (d *deputy) become(who sys.Identity) error {
	if is := d.who; is != nil && is.EUID == who.EUID && is.EGID == who.EGID && is.Caps == who.Caps &&
		slices.Equal(is.Groups, who.Groups) {
		return nil
	}
	d.who = nil
	if err := sys.Assume(who); err != nil {
		return err
	}
	d.who = &who
	return nil
}

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
