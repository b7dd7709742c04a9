package surrogate

import (
	"cmp"
	"encoding/binary"
	"math/bits"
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

// aimAtSleep makes the surrogate sleep with all signals unblocked when it continues. It first installs the signal
// handlers, which execute and raise reset, if its program has them.
func (t *tracee) aimAtSleep() error {
	if t.confined {
		t.catchWithoutCalls()
		return cmp.Or(t.aim(sysPause, [6]uint64{}), t.block(0))
	}
	var code [1]byte
	if _, err := unix.PtracePeekText(t.PID, sys.IdleCatch, code[:]); err != nil || code[0] == 0 {
		return cmp.Or(t.aim(sysPause, [6]uint64{}), t.block(0))
	}
	// A pending signal would be dequeued before the first instruction, and kill the surrogate if the tracer then died.
	mask := ^uint64(0)
	if t.stopped { // a later SIGSTOP must not overtake the signals that arrive meanwhile
		mask = 0
	}
	return cmp.Or(t.thread().SetRegisters(t.registers.Calling(sys.IdleCatch, 0, sys.IdleCatchArgs(keptSignals))),
		t.block(mask))
}

// heldMark is the return address in the frame of a signal that catchWithoutCalls holds. The handler never returns.
const heldMark = 0x7373_6968_656c

// catchWithoutCalls makes the pause(2) loop the handler of the keptSignals that have their default action. The first
// signal then stays on the stack, and blocks the others.
func (t *tracee) catchWithoutCalls() {
	const loop, flags = sys.IdleCall + 2, 0x04000004 // SA_RESTORER | SA_SIGINFO
	status, _ := proc.File(t.PID, "status")          // the calls fail too
	missing := keptSignals
	for _, field := range []string{"SigIgn", "SigCgt"} {
		mask, _ := strconv.ParseUint(string(proc.Field(status, field)), 16, 64)
		missing &^= mask
	}
	for ; missing != 0 && !t.over; missing &= missing - 1 {
		t.setAction(unix.Signal(bits.TrailingZeros64(missing)+1), sys.Action{loop, flags, heldMark, ^uint64(0)})
	}
}

// takeHandledSignal takes the signal of a handler that the new tracer has interrupted.
func (t *tracee) takeHandledSignal() {
	top := make([]byte, 8)
	_, _ = unix.PtracePeekData(t.PID, uintptr(t.registers.SP), top) // fails only if the process was killed
	if binary.NativeEndian.Uint64(top) == heldMark {
		defer func() { _, _ = unix.PtracePokeData(t.PID, uintptr(t.registers.SP), make([]byte, len(top))) }()
	} else if ip := t.registers.IP; ip < sys.IdleHandler || ip >= sys.IdleHandled {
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
	filters := statusNumber(pid, "Seccomp_filters")
	return filters > 1 && filters > statusNumber(os.Getpid(), "Seccomp_filters")+1
}

// Tracer returns the ID of the thread that traces a process, or 0.
func Tracer(pid int) int { return statusNumber(pid, "TracerPid") }

func statusNumber(pid int, field string) int {
	status, _ := proc.File(pid, "status") // the process has ended
	n, _ := strconv.Atoi(string(proc.Field(status, field)))
	return n
}
