package rexec

import "sync"

const (
	firstWindow = 4 << 10  // the most programs take at once from a pipe is more
	exactWindow = 64 << 10 // up to here a pipe is only looked at; it holds no more
)

// credit is how much of stdin may be sent that the command has not taken: little at first,
// as many programs read nothing, then twice as much each time that all of it was taken.
type credit struct {
	mu     sync.Mutex
	change sync.Cond
	window int
	sent   uint64 // in all
	taken  uint64 // in all
	base   uint64 // of these, on the nodes that the command has left
	most   int    // of window
	paused bool
	closed bool
}

func newCredit() *credit {
	c := &credit{window: firstWindow, most: stdinWindow}
	c.change.L = &c.mu
	return c
}

// restore loads the counters from a journal. It must be called before the Credit is in use.
func (c *credit) restore(p progress) {
	c.window, c.sent, c.taken, c.base = max(int(p.Window), firstWindow), p.Input, p.Taken, p.Base
}

// keepExact limits the window so that a pipe is never read ahead. It must be called before the Credit is in use.
func (c *credit) keepExact() { c.most = exactWindow }

// add notes that the command took n bytes.
func (c *credit) add(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.taken = min(c.taken+uint64(n), c.sent)
	c.window = min(c.window+n, c.most)
	c.change.Broadcast()
}

// set corrects how much the command took in all: it left some of what it was given.
func (c *credit) set(taken uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.taken = min(c.base+taken, c.sent)
}

// pause has take wait, or go on, and reports whether all that it has given was taken.
func (c *credit) pause(on bool) (idle bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.paused = on
	c.change.Broadcast()
	return c.ahead() == 0
}

// moved notes that another node counts from now on.
func (c *credit) moved() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.base = c.taken
	c.change.Broadcast()
}

// counts is those for a progress.
func (c *credit) counts() (window int32, taken, base uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return int32(c.window), c.taken, c.base
}

// ahead is how much was sent and not taken; mu is held.
func (c *credit) ahead() int { return int(c.sent - c.taken) }

// take waits until something may be sent, and takes at most limit for it; 0 means that it
// is over.
func (c *credit) take(limit int) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	for (c.paused || c.ahead() >= c.window) && !c.closed {
		c.change.Wait()
	}
	if c.closed {
		return 0
	}
	n := min(c.window-c.ahead(), limit)
	c.sent += uint64(n)
	return n
}

// undo gives back n bytes of what take gave, and were not sent.
func (c *credit) undo(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sent -= uint64(n)
}

// exact reports whether the input is still to be looked at only.
func (c *credit) exact() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.window <= exactWindow
}

// settle waits until all that was sent is taken, or until it is over, and returns how much
// is not.
func (c *credit) settle() (left int, over bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.ahead() > 0 && !c.closed {
		c.change.Wait()
	}
	return c.ahead(), c.closed
}

func (c *credit) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	c.change.Broadcast()
}
