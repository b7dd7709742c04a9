package stdio

import (
	"sync"

	"ssi/vproc/rexec/protocol"
)

const (
	firstWindow = 4 << 10  // less than most programs read from a pipe at once
	exactWindow = 64 << 10 // the capacity of a pipe; up to this window, input is only peeked at
)

// Credit limits the input that has been sent but not consumed. The window starts small, because many programs read
// nothing, and doubles each time the command consumes all of it.
type Credit struct {
	mu        sync.Mutex
	change    sync.Cond
	window    int
	sent      uint64 // total bytes
	consumed  uint64 // total bytes
	base      uint64 // bytes consumed on the command's previous nodes
	maxWindow int
	paused    bool
	closed    bool
}

// NewCredit returns a Credit with the initial window.
func NewCredit() *Credit {
	c := &Credit{window: firstWindow, maxWindow: protocol.StdinWindow}
	c.change.L = &c.mu
	return c
}

// Restore loads the counters from a journal. It must be called before the Credit is in use.
func (c *Credit) Restore(p protocol.Progress) {
	c.window, c.sent, c.consumed, c.base = max(int(p.Window), firstWindow), p.Input, p.Consumed, p.Base
}

// KeepExact limits the window so that a pipe is never read ahead. It must be called before the Credit is in use.
func (c *Credit) KeepExact() { c.maxWindow = exactWindow }

// Add records that the command consumed n bytes.
func (c *Credit) Add(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.consumed = min(c.consumed+uint64(n), c.sent)
	c.window = min(c.window+n, c.maxWindow)
	c.change.Broadcast()
}

// Set corrects the total that the command consumed on its current node.
func (c *Credit) Set(taken uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.consumed = min(c.base+taken, c.sent)
}

// Pause suspends or resumes sending, and reports whether all input sent has been consumed.
func (c *Credit) Pause(on bool) (idle bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.paused = on
	c.change.Broadcast()
	return c.inFlight() == 0
}

// Rebase records that the command has migrated. Its new node counts from zero.
func (c *Credit) Rebase() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.base = c.consumed
	c.change.Broadcast()
}

// Counts returns the counters to store in a protocol.Progress.
func (c *Credit) Counts() (window int32, taken, base uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return int32(c.window), c.consumed, c.base
}

// inFlight returns the bytes sent but not consumed. c.mu must be held.
func (c *Credit) inFlight() int { return int(c.sent - c.consumed) }

// acquire waits for credit and takes up to limit bytes of it. It returns 0 after Close.
func (c *Credit) acquire(limit int) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	for (c.paused || c.inFlight() >= c.window) && !c.closed {
		c.change.Wait()
	}
	if c.closed {
		return 0
	}
	n := min(c.window-c.inFlight(), limit)
	c.sent += uint64(n)
	return n
}

// reserve takes n bytes of credit without waiting.
func (c *Credit) reserve(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sent += uint64(n)
}

// release returns n bytes of unused credit.
func (c *Credit) release(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sent -= uint64(n)
}

// exact reports whether the window is still small enough for peeking.
func (c *Credit) exact() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.window <= exactWindow
}

// drain waits until all input sent is consumed or c is closed, and returns the number of unconsumed bytes.
func (c *Credit) drain() (left int, over bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.inFlight() > 0 && !c.closed {
		c.change.Wait()
	}
	return c.inFlight(), c.closed
}

// Close wakes all waiters and grants no more credit.
func (c *Credit) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	c.change.Broadcast()
}
