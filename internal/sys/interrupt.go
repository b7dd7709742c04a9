package sys

import (
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// interruption is a real-time signal that no role uses. The runtime has a handler for it, which does nothing.
const interruption = unix.Signal(64)

// Thread is one of this process whose system calls others can end with EINTR. Its zero value is none yet.
type Thread struct {
	mu  sync.Mutex
	tid int // 0: none
}

// Enter makes it the calling one, which is locked, until leave is called.
func (t *Thread) Enter() (leave func()) {
	const restart = 0x10000000 // SA_RESTART
	if act, err := action(interruption); err == nil && act[1]&restart != 0 {
		act[1] &^= restart
		_, _ = SetAction(interruption, act)
	}
	set := func(tid int) {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.tid = tid
	}
	set(unix.Gettid())
	return func() { set(0) }
}

// Interrupt does that until the thread has heard, or left: a signal that comes just before a call does nothing to it.
func (t *Thread) Interrupt(heard func() bool) {
	for pause := 20 * time.Microsecond; !heard(); pause = min(2*pause, 10*time.Millisecond) {
		t.mu.Lock()
		there := t.tid != 0 && unix.Tgkill(unix.Getpid(), t.tid, interruption) == nil
		if t.mu.Unlock(); !there {
			return
		}
		nap := unix.NsecToTimespec(int64(pause)) // the runtime would make it a millisecond
		_ = unix.Nanosleep(&nap, nil)
	}
}
