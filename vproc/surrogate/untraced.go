package surrogate

import (
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// keptSignals is the mask of signals that sys.IdleHandler keeps pending while the surrogate has no tracer. The next
// tracer looks for children itself, raise sends SIGURG, and the seccomp filter would intercept an attempt to queue
// SIGCONT or SIGSTKFLT, which is SIGMIGRATE.
const keptSignals = ^uint64(1<<(unix.SIGKILL-1) | 1<<(unix.SIGSTOP-1) | 1<<(unix.SIGCHLD-1) | 1<<(unix.SIGURG-1) |
	1<<(unix.SIGCONT-1) | 1<<(unix.SIGSTKFLT-1))

// siginfoOffset is the position of siginfo_t in struct rt_sigframe (arch/x86/include/asm/sigframe.h).
const siginfoOffset = 312

// aimAtSleep makes the surrogate sleep when it continues. It first installs the signal handlers, which execute and
// raise reset, if its program has them.
func (t *tracee) aimAtSleep() error {
	var code [1]byte
	if _, err := unix.PtracePeekText(t.PID, sys.IdleCatch, code[:]); err != nil || code[0] == 0 {
		return t.aim(sysPause, [6]uint64{})
	}
	return t.thread().SetRegisters(t.registers.Calling(sys.IdleCatch, 0, sys.IdleCatchArgs(t.kept)))
}

// takeHandledSignal takes the signal of a handler that the new tracer has interrupted.
func (t *tracee) takeHandledSignal() {
	if ip := t.registers.IP; ip < sys.IdleHandler || ip >= sys.IdleHandled {
		return
	}
	info := make([]byte, sys.SiginfoSize)
	if _, err := unix.PtracePeekData(t.PID, uintptr(t.registers.SP+siginfoOffset), info); err == nil {
		t.caught(info)
	}
}

// HasOwnFilter reports whether a process has a seccomp filter besides the daemon's and that of the process space.
// Without a tracer, such a filter may kill the surrogate for any call but pause(2).
func HasOwnFilter(pid int) bool {
	return statusNumber(pid, "Seccomp_filters") > statusNumber(os.Getpid(), "Seccomp_filters")+1
}

// Tracer returns the ID of the thread that traces a process, or 0.
func Tracer(pid int) int { return statusNumber(pid, "TracerPid") }

func statusNumber(pid int, field string) int {
	status, _ := proc.File(pid, "status") // the process has ended
	n, _ := strconv.Atoi(string(proc.Field(status, field)))
	return n
}
