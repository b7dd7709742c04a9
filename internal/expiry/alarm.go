// Package expiry gives a daemon the CPU when its lease expires.
//
// The kernel has no expiry time for mapped pages, so a daemon must withdraw them itself. At that moment the daemon may
// be stopped by a signal, or wait for a CPU behind the programs that use the pages. The latter is certain when a
// whole node resumes from a pause. An Alarm continues the daemon and briefly schedules it in real time.
//
// Run occupies one thread, and there are no locks. The priority is limited to boostTime for each expiry, plus one
// round-robin time slice for each busy thread.
//
// The package must never pass the priority on to a new process.
package expiry

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// boostTime is how long the process stays in real time. New threads are included every rescanTime.
const boostTime, rescanTime = 50 * time.Millisecond, time.Millisecond

// Alarm is a timer for the end of a lease. A process has at most one, which lasts as long as the process.
type Alarm struct {
	resume sys.SignalTimer
	timer  int // see timerfd_create(2)
}

// NewAlarm returns an alarm that is not set.
func NewAlarm() (*Alarm, error) {
	resume, err := sys.NewSignalTimer(unix.SIGCONT)
	if err != nil {
		return nil, err
	}
	timer, err := unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("timerfd_create: %w", err)
	}
	return &Alarm{resume: resume, timer: timer}, nil
}

// Set makes the alarm fire once, at a sys.Boottime. Zero cancels it.
func (a *Alarm) Set(at time.Duration) error {
	return errors.Join(a.resume.Set(at), os.NewSyscallError("timerfd_settime", unix.TimerfdSettime(a.timer,
		unix.TFD_TIMER_ABSTIME, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(at))}, nil)))
}

// Run raises the priority whenever the alarm fires, until ctx ends. It fails at once if the kernel refuses real-time
// scheduling; the alarm then still continues a stopped process.
func (a *Alarm) Run(ctx context.Context) error {
	ended, end, err := os.Pipe()
	if err != nil {
		return err
	}
	defer func() { _, _ = ended.Close(), end.Close() }()
	defer context.AfterFunc(ctx, func() { _ = end.Close() })()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	own := raised{}
	defer own.restore()
	if err := own.raise(unix.Gettid()); err != nil {
		return fmt.Errorf("enter real-time scheduling: %w", err)
	}
	fds := []unix.PollFd{{Fd: int32(a.timer), Events: unix.POLLIN}, {Fd: int32(ended.Fd())}}
	for count := make([]byte, 8); ctx.Err() == nil; {
		if n, _ := unix.Poll(fds, -1); n > 0 && fds[0].Revents != 0 {
			_, _ = unix.Read(a.timer, count) // fails if the alarm has been set again
			boost()
		}
	}
	return nil
}

// boost schedules all threads in real time for boostTime.
func boost() {
	threads := raised{}
	defer threads.restore()
	pause := unix.NsecToTimespec(int64(rescanTime))
	for end := sys.Boottime() + boostTime; sys.Boottime() < end; {
		tids, _ := proc.Numbers("/proc/self/task") // the next round tries again
		for _, tid := range tids {
			_ = threads.raise(tid) // fails if the thread has exited
		}
		_ = unix.Nanosleep(&pause, nil)
	}
}

// raised maps threads to the attributes that they had before raise.
type raised map[int]*unix.SchedAttr

// raise schedules a thread in real time, unless it already is.
func (r raised) raise(tid int) error {
	was, err := unix.SchedGetAttr(tid, 0)
	if err != nil || was.Priority > 0 {
		return err
	}
	was.Runtime = 0 // the kernel reports its default time slice, and would take it back as a custom one
	r[tid] = was
	return sys.RealTime(tid)
}

func (r raised) restore() {
	for tid, was := range r {
		_ = unix.SchedSetAttr(tid, was, 0) // fails if the thread has exited
	}
}
