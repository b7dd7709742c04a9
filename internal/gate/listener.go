package gate

import (
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/relief"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// retryTime is how long a receiver waits after an error that should not be.
const retryTime = time.Second

// errNobody tells that no process has the filter any more.
var errNobody = errors.New("no process uses the filter")

// listener is one filter's. Neither descriptor is known to Go's poller: each call would wake that, too.
type listener struct {
	number  uint64
	fd      int // for answers; closed when the calls have ended
	door    int // the same, for receiving; another file when the gate is closed
	known   known
	relief  *relief.Watch
	over    chan error     // the end of receiving
	jobs    chan job       // closed when the receiver has ended
	idle    atomic.Int32   // workers that wait for a job
	workers sync.WaitGroup // and the receiver
	many    atomic.Int32   // how many of the next calls are for workers
	last    uint32         // the thread that called last; the receiver's
}

// newListener duplicates f.
func newListener(f *os.File, number uint64, ids *identities) (*listener, error) {
	l := &listener{number: number, known: known{ids: ids}, jobs: make(chan job), over: make(chan error, 1)}
	return l, sys.Control(f, func(fd int) error {
		err := sys.NotificationValid(fd, 0)
		if !errors.Is(err, unix.ENOENT) { // it is no listener
			return err
		}
		if l.fd, err = unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 3); err != nil {
			return err
		}
		if l.door, err = unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 3); err != nil {
			_ = unix.Close(l.fd)
		}
		return err
	})
}

func (l *listener) close() {
	_ = unix.Close(l.fd)
	_ = unix.Close(l.door)
}

// next waits for a call and receives it into n, which is zero. It waits in the kernel and so keeps a thread: to be
// woken by Go's poller takes longer than most calls.
func (l *listener) next(n *sys.Notification) error {
	for {
		err := sys.ReceiveNotification(l.door, n)
		switch {
		case errors.Is(err, unix.EINTR):
		case errors.Is(err, unix.ENOENT): // the caller is gone, or all are
			p := []unix.PollFd{{Fd: int32(l.fd), Events: unix.POLLIN}}
			if _, err := unix.Poll(p, 0); err == nil && p[0].Revents&(unix.POLLIN|unix.POLLHUP) == unix.POLLHUP {
				return errNobody
			}
		default:
			return err
		}
	}
}

// shut has receivers return, which wait in the kernel.
func shut(all map[uint64]*listener) error {
	var doors []int
	for _, l := range all {
		doors = append(doors, l.door)
	}
	return sys.Revoke(doors...)
}

// receive handles the calls left, and then receives until the gate is closed or
// nobody has the filter.
func (g *Gate) receive(l *listener, left []int) {
	defer g.receivers.Done()
	for _, i := range left {
		g.begin(l, i, true)
	}
	another := func() { l.workers.Go(func() { g.receiveAll(l) }) }
	l.relief = relief.New(func() {
		l.many.Store(manyCalls)
		another()
	})
	another()
	err := <-l.over
	l.relief.Stop()
	l.known.close()
	close(l.jobs)
	l.workers.Wait()
	g.mu.Lock()
	delete(g.listeners, l.number)
	l.close() // under mu: Close of the gate uses it
	g.mu.Unlock()
	if errors.Is(err, errNobody) && g.gone != nil {
		g.gone(l.number)
	}
}

// receiveAll receives calls and handles them, until there are no more or another goroutine does so.
func (g *Gate) receiveAll(l *listener) {
	for {
		var i int
		select {
		case i = <-g.journal.free:
		case <-g.ctx.Done():
			l.over <- g.ctx.Err()
			return
		}
		g.journal.prepare(i, l.number)
		err := l.next(g.journal.notification(i))
		switch {
		case err == nil:
			if !g.begin(l, i, false) {
				return
			}
			continue
		case g.ctx.Err() != nil || errors.Is(err, errNobody):
			g.journal.release(i)
			l.over <- err
			return
		}
		// Nothing that a caller can bring about.
		g.journal.release(i)
		g.log.Error("the seccomp supervisor cannot receive a call", "listener", l.number, "error", err)
		_ = retry.Pause(g.ctx, retryTime)
	}
}
