package sys

import (
	"fmt"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Boottime is CLOCK_BOOTTIME of clock_gettime(2). Leases use it because it advances while the machine sleeps.
func Boottime() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &t) // every kernel has it
	return time.Duration(t.Nano())
}

// SignalTimer makes the kernel send a signal to this process; see timer_create(2). It lasts as long as the process.
type SignalTimer int32

// NewSignalTimer returns a timer that is not set.
func NewSignalTimer(sig unix.Signal) (t SignalTimer, err error) {
	event := [16]int32{2: int32(sig)} // struct sigevent of 64-bit machines, with SIGEV_SIGNAL
	if _, _, e := unix.Syscall(unix.SYS_TIMER_CREATE, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&event)),
		uintptr(unsafe.Pointer(&t))); e != 0 {
		return 0, fmt.Errorf("timer_create: %w", e)
	}
	return t, nil
}

// Set makes the timer fire once, at a Boottime; see timer_settime(2).
func (t SignalTimer) Set(at time.Duration) error {
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(at))}
	if _, _, e := unix.Syscall6(unix.SYS_TIMER_SETTIME, uintptr(t), unix.TIMER_ABSTIME,
		uintptr(unsafe.Pointer(&spec)), 0, 0, 0); e != 0 {
		return fmt.Errorf("timer_settime: %w", e)
	}
	return nil
}
