package sys

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"runtime"
	"strconv"

	"golang.org/x/sys/unix"
)

const (
	// hastenedNice is the nice value that Hasten sets if it does not use real time.
	hastenedNice = -20
	// raisedNice puts a daemon ahead of the programs that wait for it, but leaves them a tenth of a CPU that it keeps
	// busy. A node daemon whose lease is late still comes first.
	raisedNice = -10
	// realTimePriority is the priority of all real-time threads. It must be the same for all threads of a process: the
	// Go runtime spins while it waits for another thread, which never gets the CPU if its priority is lower.
	realTimePriority = 1
)

// RealTime schedules a thread, or with 0 the calling thread, in real time. New threads and processes do not inherit
// this, and Hasten does not undo it.
func RealTime(tid int) error {
	return unix.SchedSetAttr(tid, &unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_RR,
		Priority: realTimePriority, Flags: unix.SCHED_FLAG_RESET_ON_FORK}, 0)
}

// Ordinary calls f on a thread that is scheduled like that of an ordinary program, nice
// value 0 and no real time (sched(7)), as what f creates is from its first moment on. f
// is called in any case; the error says what the kernel refused.
func Ordinary(f func()) error {
	runtime.LockOSThread() // the kernel has all this for each thread
	was, err := unix.SchedGetAttr(0, 0)
	if err == nil {
		err = unix.SchedSetAttr(0, &unix.SchedAttr{Size: unix.SizeofSchedAttr}, 0)
	}
	f()
	if err == nil {
		if err = unix.SchedSetAttr(0, was, 0); err != nil {
			return err // the thread stays this goroutine's, and ends with it
		}
	}
	runtime.UnlockOSThread()
	return err
}

// RunOrdinary is cmd.Run for a program that is not to be scheduled like this process.
func RunOrdinary(cmd *exec.Cmd) error {
	var err error
	_ = Ordinary(func() { err = cmd.Start() }) // who may not change it has nothing special
	if err != nil {
		return err
	}
	return cmd.Wait()
}

// Hasten gives this process the processor before all that is ordinary, or no more. It is
// scheduled in real time (SCHED_RR) if realTime and the kernel permit, else by the highest nice
// value of its threads and its session (autogroup, see sched(7)). It does not change threads
// that were passed to RealTime. It can miss a thread that starts meanwhile, so callers repeat it.
func Hasten(on, realTime bool) error {
	tids, err := ownThreads()
	if err != nil {
		return err
	}
	var failed []error
	for _, tid := range tids {
		if err := hasten(tid, on, realTime); !errors.Is(err, unix.ESRCH) {
			failed = append(failed, err)
		}
	}
	nice := 0
	if on {
		nice = hastenedNice
	}
	return errors.Join(append(failed, setSessionNice(nice))...)
}

// RaisePriority gives raisedNice to the session of this process and to all its threads. New threads and processes
// inherit it. PID 1 starts each daemon in a session of its own.
func RaisePriority() error {
	for done, again := map[int]bool{}, true; again; {
		tids, err := ownThreads()
		if err != nil {
			return err
		}
		again = false
		for _, tid := range tids {
			if done[tid] {
				continue
			}
			done[tid], again = true, true // it may have started a thread meanwhile
			if err := unix.Setpriority(unix.PRIO_PROCESS, tid, raisedNice); err != nil && !errors.Is(err, unix.ESRCH) {
				return fmt.Errorf("setpriority: %w", err)
			}
		}
	}
	return setSessionNice(raisedNice)
}

func ownThreads() (tids []int, err error) {
	list, err := os.ReadDir("/proc/self/task")
	if err != nil {
		return nil, fmt.Errorf("threads: %w", err)
	}
	for _, e := range list {
		if tid, err := strconv.Atoi(e.Name()); err == nil {
			tids = append(tids, tid)
		}
	}
	return tids, nil
}

// setSessionNice sets the nice value of this process's autogroup; see sched(7).
func setSessionNice(nice int) error {
	err := os.WriteFile("/proc/self/autogroup", []byte(strconv.Itoa(nice)), 0)
	// The kernel may have no autogroups. And who was started by PID 1 before any setsid(2) is in none: the
	// threads' own values are enough there (sched_group_set_shares in kernel/sched/fair.c).
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.EINVAL) {
		return nil
	}
	return err
}

func hasten(tid int, on, realTime bool) error {
	was, err := unix.SchedGetAttr(tid, 0)
	hastened := err == nil && (was.Nice == hastenedNice ||
		was.Priority == realTimePriority && was.Flags&unix.SCHED_FLAG_RESET_ON_FORK == 0)
	if err != nil || hastened == on || !hastened && was.Policy != unix.SCHED_NORMAL {
		return err
	}
	if on && realTime {
		real := unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_RR, Priority: realTimePriority}
		if unix.SchedSetAttr(tid, &real, 0) == nil {
			return nil
		}
	}
	attr := unix.SchedAttr{Size: unix.SizeofSchedAttr}
	if on {
		attr.Nice = hastenedNice
	}
	return unix.SchedSetAttr(tid, &attr, 0)
}

// FirstPIDNamespace reports whether this process is in the PID namespace of the machine,
// by the inode number that PROC_PID_INIT_INO in the kernel's proc_ns.h gives it.
func FirstPIDNamespace() bool {
	to, err := os.Readlink("/proc/self/ns/pid")
	return err == nil && to == "pid:[4026531836]"
}
