package inject

import (
	"cmp"
	"slices"

	"golang.org/x/sys/unix"
)

// sysPoll is a call that not all processors have.
const sysPoll = 7

// SleepAgain is for a thread that was given the Registers of another one. If that slept with a time limit, only its
// kernel knew how to go on (restart_syscall(2)): the call is begun anew and interrupted, so that this one knows. A
// sleep that was told how much is left takes that long; others take their whole time once more.
func (t *Thread) SleepAgain() error {
	r := &t.Registers
	if r.Call < 0 || int64(r.AX) != restartBlock {
		return nil
	}
	nr, args := r.Call, [6]uint64{r.DI, r.SI, r.DX, r.R10, r.R8, r.R9}
	if nr == unix.SYS_RESTART_SYSCALL { // it was interrupted before
		nr = t.numberBefore(r.IP - callSize)
	}
	switch {
	case !slices.Contains([]int64{sysPoll, unix.SYS_FUTEX, unix.SYS_NANOSLEEP, unix.SYS_CLOCK_NANOSLEEP}, nr):
		return nil // it fails with EINTR
	case nr == unix.SYS_NANOSLEEP:
		args[0] = cmp.Or(args[1], args[0])
	case nr == unix.SYS_CLOCK_NANOSLEEP:
		args[2] = cmp.Or(args[3], args[2])
	}
	return t.diverted(func() error {
		if err := t.setRegisters(r.calling(t.p.code, int(nr), args)); err != nil {
			return err
		}
		if err := t.until(unix.PtraceSyscall, callStop); err != nil {
			return err
		}
		if err := cmp.Or(unix.PtraceInterrupt(t.TID), t.until(unix.PtraceSyscall, callStop)); err != nil {
			return err
		}
		now, err := t.registers()
		r.Call, r.AX = nr, now.AX
		return err
	})
}

// numberBefore is the number of the call at an address, if the instruction before that says it, as in the C library
// and in Go; else NoCall.
func (t *Thread) numberBefore(at uint64) int64 {
	var load struct { // MOVL $number, AX
		Code   byte
		Number uint32
	}
	if t.p.Read(at-5, &load) != nil || load.Code != 0xb8 {
		return NoCall
	}
	return int64(load.Number)
}
