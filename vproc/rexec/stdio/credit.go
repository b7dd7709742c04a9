package stdio

import (
	"sync"

	"ssi/vproc/rexec/protocol"
)

const (
	firstWindow = 4 << 10  // the most programs take at once from a pipe is more
	exactWindow = 64 << 10 // up to here a pipe is only looked at; it holds no more
)

// credit is how much of stdin may be sent that the command has not taken: little at first,
// as many programs read nothing, then twice as much each time that all of it was taken.
type Credit struct {
	mu        sync.Mutex
	change    sync.Cond
	window    int
	sent      uint64 // in all
	consumed  uint64 // in all
	base      uint64 // of these, on the nodes that the command has left
	maxWindow int    // of window
	paused    bool
	closed    bool
}

func NewCredit() *Credit {
	c := &Credit{window: firstWindow, maxWindow: protocol.StdinWindow}
	c.change.L = &c.mu
	return c
}

// restore loads the counters from a journal. It must be called before the Credit is in use.
func (c *Credit) Restore(p protocol.Progress) {
	c.window, c.sent, c.consumed, c.base = max(int(p.Window), firstWindow), p.Input, p.Consumed, p.Base
}

// keepExact limits the window so that a pipe is never read ahead. It must be called before the Credit is in use.
func (c *Credit) KeepExact() { c.maxWindow = exactWindow }

// add notes that the command took n bytes.
func (c *Credit) Add(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.consumed = min(c.consumed+uint64(n), c.sent)
	c.window = min(c.window+n, c.maxWindow)
	c.change.Broadcast()
}

// set corrects how much the command took in all: it left some of what it was given.
func (c *Credit) Set(taken uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.consumed = min(c.base+taken, c.sent)
}

// pause has take wait, or go on, and reports whether all that it has given was taken.
func (c *Credit) Pause(on bool) (idle bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.paused = on
	c.change.Broadcast()
	return c.inFlight() == 0
}

// moved notes that another node counts from now on.
func (c *Credit) Rebase() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.base = c.consumed
	c.change.Broadcast()
}

// counts is those for a progress.
func (c *Credit) Counts() (window int32, taken, base uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return int32(c.window), c.consumed, c.base
}

// ahead is how much was sent and not taken; mu is held.
func (c *Credit) inFlight() int { return int(c.sent - c.consumed) }

// take waits until something may be sent, and takes at most limit for it; 0 means that it
// is over.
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

// undo gives back n bytes of what take gave, and were not sent.
func (c *Credit) release(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sent -= uint64(n)
}

// exact reports whether the input is still to be looked at only.
func (c *Credit) exact() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.window <= exactWindow
}

// settle waits until all that was sent is taken, or until it is over, and returns how much
// is not.
func (c *Credit) drain() (left int, over bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.inFlight() > 0 && !c.closed {
		c.change.Wait()
	}
	return c.inFlight(), c.closed
}

func (c *Credit) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	c.change.Broadcast()
}
