package sys

import (
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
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
	for pause := 20 * time.Microsecond; !heard(); pause = retry.Next(pause, 10*time.Millisecond) {
		t.mu.Lock()
		// EAGAIN only means that other processes have used up RLIMIT_SIGPENDING.
		there := t.tid != 0 && Errno(unix.Tgkill(unix.Getpid(), t.tid, interruption)) != unix.ESRCH
		if t.mu.Unlock(); !there {
			return
		}
		nap := unix.NsecToTimespec(int64(pause)) // the runtime would make it a millisecond
		_ = unix.Nanosleep(&nap, nil)
	}
}

// Revoke has all threads return that wait in a call on these descriptors, which mean /dev/null from now on: after a
// signal, which the Go runtime takes for one of its own, the kernel begins their calls anew.
func Revoke(fds ...int) error {
	null, err := unix.Open(os.DevNull, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(null) }()
	for _, fd := range fds {
		if err := unix.Dup3(null, fd, unix.O_CLOEXEC); err != nil {
			return err
		}
	}
	threads, err := os.ReadDir("/proc/self/task")
	for _, thread := range threads {
		tid, _ := strconv.Atoi(thread.Name())
		_ = unix.Tgkill(os.Getpid(), tid, unix.SIGURG) // it may have ended
	}
	return err
}
