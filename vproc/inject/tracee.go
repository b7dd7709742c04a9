package inject

import (
	"debug/elf"
	"encoding/binary"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// SyscallStop is the stop signal at the entry or exit of a system call, with PTRACE_O_TRACESYSGOOD.
const SyscallStop = unix.SIGTRAP | 0x80

// Tracee is the ID of a thread to trace with ptrace(2). Its methods must be called from the locked OS thread that
// attached. All except Attach and Interrupt require the tracee to be stopped.
type Tracee int

// Attach starts tracing the thread without stopping it. It fails with EPERM if the thread already has a tracer.
func (t Tracee) Attach() error { return unix.PtraceSeize(int(t)) }

// Interrupt asks the thread to stop. The caller must wait for the stop.
func (t Tracee) Interrupt() error { return unix.PtraceInterrupt(int(t)) }

// SetOptions sets PTRACE_O_TRACESYSGOOD and the given options, and clears all others.
func (t Tracee) SetOptions(options int) error {
	return unix.PtraceSetOptions(int(t), options|unix.PTRACE_O_TRACESYSGOOD)
}

// SetOptionsUnfiltered is like SetOptions, but also suspends the thread's seccomp filters, which may forbid injected
// calls. The filters stay active if the kernel refuses, as it does when the tracer has a filter itself.
func (t Tracee) SetOptionsUnfiltered(options int) error {
	if t.SetOptions(options|unix.PTRACE_O_SUSPEND_SECCOMP) == nil {
		return nil
	}
	return t.SetOptions(options)
}

// Registers returns the general registers. They are meaningful only if Is64Bit reports true.
func (t Tracee) Registers() (r Registers, err error) {
	b := make([]byte, binary.Size(r))
	if _, err = sys.RegisterSet(unix.PTRACE_GETREGSET, int(t), int(elf.NT_PRSTATUS), b); err == nil {
		_, err = binary.Decode(b, binary.NativeEndian, &r)
	}
	return r, err
}

// SetRegisters sets the general registers.
func (t Tracee) SetRegisters(r Registers) error {
	_, err := sys.RegisterSet(unix.PTRACE_SETREGSET, int(t), int(elf.NT_PRSTATUS), Bytes(r))
	return err
}

// SetMask sets the blocked signals. Bit 0 is signal 1.
func (t Tracee) SetMask(mask uint64) error {
	_, err := sys.Ptrace(unix.PTRACE_SETSIGMASK, int(t), 8, Bytes(mask))
	return err
}
