package gate

import (
	"context"
	"encoding/binary"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// A new mount must reach all nodes before its caller continues. Seccomp stops a call only before it runs, so the gate
// traces the caller and holds it afterwards. It holds mount(8) at its exit instead, because that program records
// x-ssi.local, and closes the new mount, only after its call. See decision 0079.

const (
	// errRestart is the kernel's ERESTARTNOINTR. It repeats the call of a thread that has been interrupted.
	errRestart = unix.Errno(513)
	// exitSystemError is the status of mount(8) for a system error.
	exitSystemError = 2
	// The numbers of exit_group(2).
	exitGroupX64, exitGroupI386 = 231, 252
	// Offsets in struct user_regs_struct of x86-64.
	offRBX, offRAX, offRDI = 5 * 8, 10 * 8, 14 * 8
)

// mountTracee is a thread that is held at a system call stop after a mount.
type mountTracee struct {
	tid      int
	call     int     // the number of the call at which it is held
	stops    int     // 1 for the entry of that call, 2 for its return
	register uintptr // has the result at that stop
	failure  int64   // the result if the wait fails or this daemon ends
}

// mountTraceeOf returns the thread to hold for a call, if there is one.
func mountTraceeOf(row *call.Call, n *sys.Notification) (mountTracee, bool) {
	relatives, _ := proc.RelativesOf(int32(n.TID))
	for _, pid := range []int{int(relatives.Parent), int(n.TID)} { // the caller may be a helper, such as mount.nfs
		if name, _ := proc.File(pid, "comm"); string(name) != "mount\n" {
			continue
		}
		if n.Arch == unix.AUDIT_ARCH_I386 {
			return mountTracee{pid, exitGroupI386, 1, offRBX, exitSystemError}, true
		}
		return mountTracee{pid, exitGroupX64, 1, offRDI, exitSystemError}, true
	}
	return mountTracee{int(n.TID), int(n.Nr), 2, offRAX, -int64(unix.EIO)}, row.Name == call.NameMount
}

// mount handles one of call.Mounts. It returns false if the call is left to the next daemon.
func (c *caught) mount(row *call.Call, who identity) bool {
	t, ok := mountTraceeOf(row, &c.n)
	if !ok || !who.mayMount() {
		c.goOn()
		return true
	}
	tracing, done := make(chan struct{}), make(chan error, 1)
	// Nothing interrupts the wait for a tracee, so this goroutine may outlast the gate until the tracee's next stop.
	// The end of its thread detaches the tracee.
	go func() { done <- sys.OnThread(func() error { return c.traceMount(t, tracing) }) }()
	select {
	case err := <-done:
		return c.finish(false, err)
	case <-tracing:
	}
	select {
	case _ = <-done: // the call has been answered
	case <-c.g.ctx.Done():
	}
	return true
}

// traceMount holds t until all nodes have its mounts. If it can trace t, it answers the call and sends on tracing.
func (c *caught) traceMount(t mountTracee, tracing chan<- struct{}) error {
	var held bool
	dirs, err := c.g.storage.TrackMounts(c.g.ctx, func() {
		// Attaching fails under a debugger, and for each further call of a thread that the gate already traces.
		if thread := inject.Tracee(t.tid); thread.Attach() != nil || c.valid() != nil || thread.Interrupt() != nil {
			return
		}
		if t.tid == int(c.n.TID) {
			c.fail(errRestart) // the pending interruption could make the mount fail
		} else {
			c.goOn()
		}
		tracing <- struct{}{}
		held = t.runToHold(c.g.ctx)
	})
	switch {
	case !held:
		return err
	case err != nil:
		t.setResult(t.failure)
	case len(dirs) > 0:
		t.hold(c.g.ctx, c.g.storage, dirs)
	}
	return unix.PtraceDetach(t.tid)
}

// runToHold lets the thread run until it is at the stop where it is held. It returns false if the thread or ctx ends.
func (t mountTracee) runToHold(ctx context.Context) bool {
	for left := t.stops; ctx.Err() == nil; {
		status, err := sys.AwaitStop(t.tid)
		if err != nil || !status.Stopped() {
			return false
		}
		// The requests fail only if the thread has been killed, which the next wait reports.
		switch signal := status.StopSignal(); {
		case signal == inject.SyscallStop:
			if current, _ := proc.ReadSyscall(t.tid); current.Nr == t.call {
				if left--; left == 0 {
					return true
				}
			}
			_ = unix.PtraceSyscall(t.tid, 0)
		case status>>16 != unix.PTRACE_EVENT_STOP:
			_ = unix.PtraceSyscall(t.tid, int(signal))
		case signal == unix.SIGTRAP:
			_ = inject.Tracee(t.tid).SetOptions(0)
			_ = unix.PtraceSyscall(t.tid, 0)
		default: // job control
			_, _ = sys.Ptrace(unix.PTRACE_LISTEN, t.tid, 0, nil)
		}
	}
	return false
}

// hold waits for the mounts at dirs, or for a fatal signal. The thread fails unless that wait succeeds.
func (t mountTracee) hold(ctx context.Context, storage Storage, dirs []string) {
	var result [8]byte
	if _, err := unix.PtracePeekUser(t.tid, t.register, result[:]); err != nil {
		return
	}
	t.setResult(t.failure)
	var messages []string
	err := whileWanted(ctx, func() bool { return t.fatalSignal() == 0 }, func(ctx context.Context) (err error) {
		messages, err = storage.AwaitMounts(ctx, dirs)
		return err
	})
	switch signal := t.fatalSignal(); {
	case signal != 0:
		t.setResult(128 + int64(signal)) // exit_group(2) would discard the signal
		return
	case err == nil:
		t.setResult(int64(binary.NativeEndian.Uint64(result[:])))
	default:
		messages = append(messages, err.Error())
	}
	if len(messages) > 0 && t.call == exitGroupX64 && ctx.Err() == nil {
		t.printBeforeExit("ssi: " + strings.Join(messages, "\nssi: ") + "\n")
	}
}

// printBeforeExit has a thread at the entry of exit_group(2) write to its standard error first. The daemon's own write
// could block, and would have the daemon's privileges.
func (t mountTracee) printBeforeExit(text string) {
	const redZone, writeX64, syscallLength = 128, 1, 2
	thread := inject.Tracee(t.tid)
	exit, err := thread.Registers()
	write := exit
	write.Call, write.DI, write.DX = writeX64, uint64(unix.Stderr), uint64(len(text))
	write.SI = exit.SP - redZone - write.DX
	if err != nil || sys.WriteMemory(t.tid, write.SI, []byte(text)) != nil || thread.SetRegisters(write) != nil {
		return
	}
	// The remaining steps fail only if the thread has been killed.
	_ = unix.PtraceSyscall(t.tid, 0)
	_, _ = sys.AwaitStop(t.tid)
	exit.AX, exit.IP = exitGroupX64, exit.IP-syscallLength
	_ = thread.SetRegisters(exit)
}

// setResult has no effect on a thread that has been killed.
func (t mountTracee) setResult(value int64) {
	_, _ = unix.PtracePokeUser(t.tid, t.register, binary.NativeEndian.AppendUint64(nil, uint64(value)))
}

// fatalSignal returns a pending signal that would end the thread, or 0.
func (t mountTracee) fatalSignal() unix.Signal {
	if r, ok := proc.RelativesOf(int32(t.tid)); !ok || r.State != 't' {
		return unix.SIGKILL
	}
	status, _ := proc.File(t.tid, "status") // the next call finds that it has ended
	mask := func(name string) uint64 {
		signals, _ := strconv.ParseUint(string(proc.Field(status, name)), 16, 64)
		return signals
	}
	pending := (mask("SigPnd") | mask("ShdPnd")) &^ (mask("SigBlk") | mask("SigIgn") | mask("SigCgt"))
	for signal := unix.SIGHUP; signal < unix.SIGSTKFLT; signal++ {
		if pending&(1<<(signal-1)) != 0 {
			return signal
		}
	}
	return 0
}
