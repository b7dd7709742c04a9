package futex

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

const (
	// The pause between two looks doubles while they wake nobody, which spares a page that is busy for other reasons.
	minLook, maxLook = 50 * time.Microsecond, 4 * time.Millisecond
	// A thread that is just going to sleep is missed: looks go on after the last drop, ever more seldom.
	firstRelook, lastRelook = time.Millisecond, 2 * time.Second
	// WatchTime is for how long after a drop they must go on.
	WatchTime = 2 * lastRelook
	// A census that has found nobody gets one part in idleShare of a processor.
	lookShare, idleShare = 5, 50
)

// Waiter is a thread in FUTEX_WAIT, for the word at an offset of a file to have another value.
type Waiter struct {
	File    sys.FileID
	Offset  uint64
	Value   uint32
	TID     int
	Address uint64 // of the word in the thread
}

// Watcher says when to look for waiters, and finds them.
type Watcher struct {
	doubts chan struct{}
	woken  atomic.Bool
	began  time.Time     // the look, but for its census
	scan   time.Duration // of that, for finding the waiters

	// The census.
	pids  []int
	taken time.Time
	cost  time.Duration
}

// NewWatcher makes one. Run must follow.
func NewWatcher() *Watcher { return &Watcher{doubts: make(chan struct{}, 1)} }

// Doubt says that a page was dropped. It does not wait.
func (w *Watcher) Doubt() {
	select {
	case w.doubts <- struct{}{}:
	default:
	}
}

// Woke says that waiters were woken.
func (w *Watcher) Woke() { w.woken.Store(true) }

// Run calls look after each Doubt, and again while that says so, until ctx ends.
func (w *Watcher) Run(ctx context.Context, look func() (again bool)) {
	pause, relook := minLook, firstRelook
	timer := time.NewTimer(relook)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.doubts:
			relook = firstRelook
		case <-timer.C:
			relook = retry.Next(relook, lastRelook)
		}
		if w.began = time.Now(); !look() {
			continue
		}
		took := time.Since(w.began) // with the wait for the words, in which other nodes lack their pages
		if pause = retry.Next(pause, maxLook); w.woken.Swap(false) {
			pause, took = minLook, w.scan
		}
		rest := max(pause, min(lookShare*took, lastRelook/10))
		_ = unix.Nanosleep(new(unix.NsecToTimespec(int64(rest))), nil) // a timer would take a millisecond
		timer.Reset(relook)
	}
}

// Waiters is those of some files in other processes, for the look of Run. changed is when a process may last have
// begun to map one of them.
func (w *Watcher) Waiters(files map[sys.FileID]bool, changed time.Time) (found []Waiter) {
	w.census(files, changed)
	w.began = time.Now()
	for _, pid := range w.pids {
		for _, tid := range threads(pid) {
			call, _ := proc.ReadSyscall(tid)
			for _, f := range waitsOf(tid, call, files) {
				if m, is := sys.MappingAt(tid, f.Address); is && files[m.File] && f.Flags&futexPrivate == 0 {
					offset := m.Offset + f.Address - m.Start
					found = append(found, Waiter{m.File, offset, uint32(f.Value), tid, f.Address})
				}
			}
		}
	}
	w.scan = time.Since(w.began)
	return found
}

// census finds the processes that have any of some files mapped. Nothing tells which process a child is, or when it
// appears: so it is taken again after a change, each time after twice as long.
func (w *Watcher) census(files map[sys.FileID]bool, changed time.Time) {
	rest := lookShare * w.cost
	if len(w.pids) == 0 {
		rest = idleShare * w.cost
	}
	if time.Since(w.taken) < max(min(rest, lastRelook/2), w.taken.Sub(changed)) {
		return
	}
	w.taken = time.Now()
	w.pids = mappers(files)
	w.cost = time.Since(w.taken)
}

// mappers returns the other processes that map any of some files.
func mappers(files map[sys.FileID]bool) []int {
	return slices.DeleteFunc(proc.Others(), func(pid int) bool {
		for m := range sys.Mappings(pid, 0) {
			if files[m.File] {
				return false
			}
		}
		return true
	})
}

// sharedWait reports whether a call waits for a futex that is not private, and returns its address and expected value.
// An interrupted wait with a timeout continues as restart_syscall(2), with the same registers.
func sharedWait(call proc.Syscall) (at uint64, value uint32, is bool) {
	const wait, waitBitset, realTime = 0, 9, 256 // FUTEX_WAIT, FUTEX_WAIT_BITSET, FUTEX_CLOCK_REALTIME
	const futex32, futexTime64 = 240, 422        // on i386
	nr, at, op := call.Nr, call.Args[0], uint32(call.Args[1])&^realTime
	return at, uint32(call.Args[2]), at%4 == 0 && (op == wait || op == waitBitset) &&
		(nr == unix.SYS_FUTEX || nr == unix.SYS_RESTART_SYSCALL || nr == futex32 || nr == futexTime64)
}
