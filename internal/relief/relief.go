// Package relief supports a goroutine that receives tasks and runs them inline, because waking another goroutine
// takes longer than most tasks. If a task is slow, another goroutine takes over receiving.
//
// A timer polls for slow tasks and stops when there is no work; there is no monitoring goroutine. A slow task delays
// later tasks by at most twice lookTime. The package must never let two goroutines receive at once.
package relief

import (
	"sync/atomic"
	"time"
)

const (
	// lookTime is how often it is looked whether a piece holds up those after it: once it
	// was seen twice, after lookTime to twice that, another goroutine takes over.
	lookTime = 2 * time.Millisecond
	// quietLooks is after how many looks without a piece there are no more until the next.
	quietLooks = 50
)

// Watch sees to one goroutine at a time, the one that takes.
type Watch struct {
	another func() bool
	running atomic.Uint64 // the piece that is being done; 0: none
	asleep  atomic.Bool   // look is not set
	look    *time.Timer

	// Of relieve, one at a time.
	last  uint64
	quiet int
}

// New makes a Watch. another has another goroutine take, and returns false if there is nothing to take any more.
func New(another func() bool) *Watch {
	w := &Watch{another: another}
	w.look = time.AfterFunc(time.Hour, w.relieve)
	w.look.Stop()
	w.asleep.Store(true)
	return w
}

// Begin tells that a piece is begun; its number is not 0, nor that of another one lately.
func (w *Watch) Begin(piece uint64) {
	w.running.Store(piece)
	if w.asleep.Load() && w.asleep.CompareAndSwap(true, false) {
		w.look.Reset(lookTime)
	}
}

// End tells that the piece is done. If it returns false, another goroutine takes now, and this one must not.
func (w *Watch) End(piece uint64) bool { return w.running.CompareAndSwap(piece, 0) }

// Stop ends looking. another may be called until it returns, and once more by a look that has begun.
func (w *Watch) Stop() { w.look.Stop() }

func (w *Watch) relieve() {
	now := w.running.Load()
	if now != w.last {
		w.quiet = 0
	} else {
		w.quiet++
	}
	if now != 0 && now == w.last && w.running.CompareAndSwap(now, 0) && !w.another() {
		return
	}
	w.last = now
	if w.quiet < quietLooks {
		w.look.Reset(lookTime)
		return
	}
	w.asleep.Store(true)
	if w.running.Load() != 0 && w.asleep.CompareAndSwap(true, false) { // it began just now
		w.look.Reset(lookTime)
	}
}
