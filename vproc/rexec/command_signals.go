package rexec

import (
	"errors"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/rexec/persist"
)

// signalQueue holds signals that exceed a command's RLIMIT_SIGPENDING. Their senders saw success, so they are
// delivered later, in order.
type signalQueue struct {
	mu   sync.Mutex
	list []*sys.Siginfo // retrySignals runs while this is not empty
}

const (
	maxQueuedSignals    = persist.MaxHeldSignals // further signals are dropped
	signalRetryInterval = 5 * time.Millisecond
)

// queueSignal sends a signal that has a value, now or later.
func (c *command) queueSignal(info *sys.Siginfo) {
	q := &c.signals
	q.mu.Lock()
	defer q.mu.Unlock()
	switch n := len(q.list); {
	case n == 0 && !errors.Is(c.p.sendInfoOnce(c.journal.ForFrame(), info), unix.EAGAIN):
	case n == maxQueuedSignals:
		c.runner.log.Warn("the command's signal queue is full; dropping a signal",
			"op", "rexec", "pid", c.p.pid, "signal", int(info.Signal))
	default:
		q.list = append(q.list, info)
		if c.journal.HoldSignal(info); n == 0 {
			c.others.Go(c.retrySignals)
		}
	}
}

// retrySignals sends queued signals until none remain or the caller is gone.
func (c *command) retrySignals() {
	t := time.NewTicker(signalRetryInterval)
	defer t.Stop()
	for c.flushSignals() {
		select {
		case <-t.C:
		case <-c.done:
			return
		}
	}
}

// flushSignals sends as many queued signals as fit, and reports whether any remain.
func (c *command) flushSignals() (more bool) {
	q := &c.signals
	q.mu.Lock()
	defer q.mu.Unlock()
	send := func(once persist.Once) bool { return !errors.Is(c.p.sendInfoOnce(once, q.list[0]), unix.EAGAIN) }
	for len(q.list) > 0 && c.journal.ReleaseSignal(send) {
		q.list = q.list[1:]
	}
	return len(q.list) > 0
}
