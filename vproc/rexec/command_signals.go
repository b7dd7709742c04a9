package rexec

import (
	"errors"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// signalQueue is signals that a command has no room for (RLIMIT_SIGPENDING): their sender was
// told that they were queued, so they follow when there is, in their order.
type signalQueue struct {
	mu   sync.Mutex
	list []*sys.Siginfo // not empty: a goroutine sends them
}

const (
	maxQueuedSignals    = 1 << 16 // more are lost
	signalRetryInterval = 5 * time.Millisecond
)

// queue sends a signal that has a value, now or later.
func (c *command) queueSignal(info *sys.Siginfo) {
	q := &c.signals
	q.mu.Lock()
	defer q.mu.Unlock()
	switch n := len(q.list); {
	case n == 0 && !errors.Is(c.p.sendInfo(info), unix.EAGAIN):
	case n == maxQueuedSignals:
		c.runner.log.Warn("a command does not take its signals: one is lost", "op", "rexec", "pid", c.p.pid,
			"signal", int(info.Signal))
	default:
		q.list = append(q.list, info)
		if n == 0 {
			c.others.Go(c.retrySignals)
		}
	}
}

// sendLate sends what is in the queue until it is empty, or the caller is gone.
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

// sendSome sends as many as there is room for; more tells that there are others.
func (c *command) flushSignals() (more bool) {
	q := &c.signals
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.list) > 0 && !errors.Is(c.p.sendInfo(q.list[0]), unix.EAGAIN) {
		q.list = q.list[1:]
	}
	return len(q.list) > 0
}
