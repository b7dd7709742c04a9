// Package relief supports a goroutine that receives tasks and runs them inline, because waking another goroutine
// takes longer than most tasks. If a task is slow, another goroutine takes over receiving.
//
// Each task postpones a timer, which therefore fires only after a slow task or the last one; there is no monitoring
// goroutine. A slow task delays later tasks by slowTime. The package must never let two goroutines receive at once.
package relief

import (
	"sync/atomic"
	"time"
)

// slowTime is how long a task runs before another goroutine takes over.
const slowTime = 3 * time.Millisecond

// Watch supervises the goroutine that receives.
type Watch struct {
	another func()
	epoch   time.Time
	timer   *time.Timer
	running atomic.Uint64 // the current task, or 0
	due     atomic.Int64  // when that becomes slow, as a duration since epoch
}

// New returns a Watch. another starts a new receiving goroutine, unless there is nothing more to receive.
func New(another func()) *Watch {
	w := &Watch{another: another, epoch: time.Now()}
	w.timer = time.AfterFunc(time.Hour, w.relieve)
	w.timer.Stop()
	return w
}

// Begin reports the start of a task. Its number is not 0, nor that of a recent task.
func (w *Watch) Begin(task uint64) {
	w.due.Store(int64(time.Since(w.epoch) + slowTime))
	w.running.Store(task)
	w.timer.Reset(slowTime)
}

// End reports the end of a task. If it returns false, another goroutine receives now, and this one must not.
func (w *Watch) End(task uint64) bool { return w.running.CompareAndSwap(task, 0) }

// Stop stops the timer. another may be called until it returns, and once more if the timer has fired.
func (w *Watch) Stop() { w.timer.Stop() }

// relieve may run late, during a task for which the timer fires again.
func (w *Watch) relieve() {
	task := w.running.Load()
	if task != 0 && time.Since(w.epoch) >= time.Duration(w.due.Load()) && w.running.CompareAndSwap(task, 0) {
		w.another()
	}
}
