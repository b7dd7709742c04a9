package usage

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/inject"
)

const (
	// maxThreads is how many of a parent are looked at.
	maxThreads = 256
	// eagerTime is how long a parent that runs is given to fall asleep, and how long one that is traced is looked at
	// without a pause.
	eagerTime = 2 * time.Millisecond
)

// Of x86-64 and its kernel.
const (
	sysPoll, sysSelect, sysPause, sysEpollWait = 7, 23, 34, 232

	restartSys    = -512 // include/linux/errno.h
	restartNoHand = -514
	coreFlag      = 0x80 // of a status of wait(2)
	toldSize      = 40   // bytes of struct rusage up to ru_maxrss
)

// Values of si_code for SIGCHLD.
const childExited, childKilled, childDumped = 1, 2, 3

// childInfo is siginfo_t for SIGCHLD.
type childInfo struct {
	Signal, Errno, Code, _ int32
	PID, UID, Status       int32
}

// parent is a process whose wait is corrected. To follow its system calls a thread must stop once, which a program
// notices in some calls. So only threads are stopped that sleep in others, or that SIGCHLD interrupts anyway.
type parent struct {
	pid     int
	child   process
	ws      unix.WaitStatus
	used    Usage
	threads []int // that are traced
	waiting []int // that are in a call that may reap the child
}

// asleep is the call in which a thread sleeps, with its first arguments; proc.NoSyscall if it does not.
func asleep(tid int) (call int64, args [2]uint64) {
	in, _ := proc.ReadSyscall(tid) // a thread that has exited is in no call
	return int64(in.Nr), [2]uint64(in.Args[:2])
}

// waits reports whether a call may be the wait for the child.
func (p *parent) waits(call int64, args [2]uint64) bool {
	return call == unix.SYS_WAIT4 && (int32(args[0]) <= 0 || int32(args[0]) == p.child.PID) ||
		call == unix.SYS_WAITID && (args[0] != unix.P_PID || int32(args[1]) == p.child.PID)
}

// entersWait reports whether a stopped thread is about to begin or restart such a call.
func (p *parent) entersWait(r *inject.Registers) bool {
	result := int64(r.AX) // ENOSYS at the entry of a call
	return (result == restartSys || result == -int64(unix.ENOSYS)) && p.waits(r.Call, [2]uint64{r.DI, r.SI})
}

// seize begins to trace the threads that wait for the child, or else the main one.
func (p *parent) seize() {
	for began := time.Now(); ; nap() {
		status, _ := proc.File(p.pid, "status")
		if string(proc.Field(status, "TracerPid")) != "0" || bytes.ContainsRune(proc.Field(status, "State"), 'T') {
			return
		}
		tids, _ := proc.Numbers(fmt.Sprintf("/proc/%d/task", p.pid))
		for _, tid := range tids[:min(len(tids), maxThreads)] {
			if p.waits(asleep(tid)) {
				p.attach(tid, true)
			}
		}
		if len(p.threads) > 0 {
			p.waiting = slices.Clone(p.threads)
			return
		}
		call, _ := asleep(p.pid)
		if call == proc.NoSyscall && time.Since(began) < eagerTime {
			continue
		}
		caught := hasChildSignal(status, "SigCgt")
		// One that takes signals from a queue is woken by this one, so its time limit does not matter.
		queued := call == unix.SYS_RT_SIGTIMEDWAIT || hasChildSignal(status, "SigBlk") && impatient(call)
		if stop := queued || resumes(call); stop || caught {
			p.attach(p.pid, stop)
		}
		return
	}
}

// resumes reports whether a call goes on after a stop as if nothing had been.
func resumes(call int64) bool {
	return slices.Contains([]int64{unix.SYS_WAIT4, unix.SYS_WAITID, unix.SYS_READ, sysPoll, unix.SYS_PPOLL, sysSelect,
		unix.SYS_PSELECT6, sysPause, unix.SYS_RT_SIGSUSPEND}, call)
}

// impatient reports whether a call may fail with EINTR after a mere stop; see signal(7).
func impatient(call int64) bool {
	return slices.Contains([]int64{sysEpollWait, unix.SYS_EPOLL_PWAIT, unix.SYS_EPOLL_PWAIT2, unix.SYS_RT_SIGTIMEDWAIT,
		unix.SYS_READ}, call)
}

func (p *parent) attach(tid int, stop bool) {
	if inject.Tracee(tid).Attach() != nil { // it has ended, or has another tracer
		return
	}
	p.threads = append(p.threads, tid)
	if stop {
		_ = inject.Tracee(tid).Interrupt()
	}
}

// follow lets the threads go from call to call, until the child is gone or ctx ends. A wait that has begun is
// followed until slow ends.
func (p *parent) follow(ctx, slow context.Context) {
	for last, more := time.Now(), true; len(p.threads) > 0; {
		more = more && (ctx.Err() == nil || len(p.waiting) > 0 && slow.Err() == nil)
		switch tid, status, err := sys.PeekStop(); {
		case tid != 0:
			more, last = p.stopped(tid, status, more), time.Now()
		case err != nil:
			return
		case !more:
			p.finishWaits(slow)
			return
		case time.Since(last) < eagerTime:
			nap()
		default:
			more = !p.child.gone()
			_ = unix.Nanosleep(&unix.Timespec{Nsec: int64(eagerTime / 4)}, nil)
		}
	}
}

// finishWaits stops each waiting thread once more, because it may have reaped the child and not yet returned.
// A wait that is still asleep restarts unnoticed.
func (p *parent) finishWaits(ctx context.Context) {
	p.waiting = slices.DeleteFunc(p.waiting, func(tid int) bool { return inject.Tracee(tid).Interrupt() != nil })
	for len(p.waiting) > 0 && ctx.Err() == nil {
		switch tid, status, err := sys.PeekStop(); {
		case tid != 0:
			p.stopped(tid, status, false)
		case err != nil:
			return
		default:
			_ = retry.Pause(ctx, eagerTime/4) // the loop checks ctx
		}
	}
}

// stopped lets a thread go on; it is followed further if there is more to do, which is the result.
func (p *parent) stopped(tid, status int, more bool) bool {
	signal, event := unix.Signal(status&0xff), status>>8
	thread := inject.Tracee(tid)
	r, _ := thread.Registers() // after an error, Is64Bit is false
	more = more && r.Is64Bit()
	pass := 0
	switch {
	case event != 0:
		more = more && signal == unix.SIGTRAP // else the process is being stopped, and stays that
	case signal != inject.SyscallStop:
		pass = int(signal)
		p.correctSignal(tid)
	}
	if r.Is64Bit() && p.correctWait(tid, &r) { // it may have ended before the first stop
		more = false
	}
	p.waiting = slices.DeleteFunc(p.waiting, func(t int) bool { return t == tid })
	if more && pass == 0 && p.entersWait(&r) {
		p.waiting = append(p.waiting, tid)
	}
	if r.Is64Bit() && signal != inject.SyscallStop && impatient(r.Call) && int64(r.AX) == -int64(unix.EINTR) {
		r.AX = 1<<64 + restartNoHand // it fails all the same if a handler runs
		_ = thread.SetRegisters(r)
	}
	switch {
	case more:
		_, _ = thread.SetOptions(0), unix.PtraceSyscall(tid, pass)
	case pass != 0:
		_ = unix.PtraceCont(tid, pass)
	case unix.PtraceDetach(tid) == nil:
		p.threads = slices.DeleteFunc(p.threads, func(t int) bool { return t == tid })
	}
	return more
}

// correctInfo reports whether a siginfo_t tells of the end of the child, and adds the core dump.
func (p *parent) correctInfo(b []byte) bool {
	var info childInfo
	if _, err := binary.Decode(b, binary.NativeEndian, &info); err != nil || info.Signal != int32(unix.SIGCHLD) ||
		info.PID != p.child.PID || info.Code < childExited || info.Code > childDumped {
		return false
	}
	if info.Code == childKilled && p.ws.CoreDump() {
		info.Code = childDumped
		copy(b, inject.Bytes(info))
	}
	return true
}

func (p *parent) correctSignal(tid int) {
	b := make([]byte, sys.SiginfoSize)
	if _, err := sys.Ptrace(unix.PTRACE_GETSIGINFO, tid, 0, b); err == nil && p.correctInfo(b) {
		_, _ = sys.Ptrace(unix.PTRACE_SETSIGINFO, tid, 0, b)
	}
}

// correctWait reports whether a thread is at the end of a call that has reaped the child.
func (p *parent) correctWait(tid int, r *inject.Registers) (reaped bool) {
	var rusage, options uint64
	switch {
	case r.Call == unix.SYS_WAIT4 && int64(r.AX) == int64(p.child.PID):
		b := make([]byte, 4)
		sys.ReadMemory(tid, r.SI, b) // without one it is an exit
		ws := unix.WaitStatus(binary.NativeEndian.Uint32(b))
		if !ws.Exited() && !ws.Signaled() {
			return false
		}
		if ws.Signaled() && p.ws.CoreDump() {
			_ = sys.WriteMemory(tid, r.SI, inject.Bytes(ws|coreFlag))
		}
		rusage = r.R10
	case r.Call == unix.SYS_WAITID && r.AX == 0:
		b := inject.Bytes(childInfo{})
		if sys.ReadMemory(tid, r.DX, b) < len(b) || !p.correctInfo(b) {
			return false
		}
		_ = sys.WriteMemory(tid, r.DX, b)
		rusage, options = r.R8, r.R10
	default:
		return false
	}
	if rusage != 0 {
		var told unix.Rusage
		p.used.Into(&told)
		_ = sys.WriteMemory(tid, rusage, inject.Bytes(told)[:toldSize])
	}
	return options&unix.WNOWAIT == 0
}
