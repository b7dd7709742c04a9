package inject

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// A call that is made again with less time needs other arguments, and the program may rely on its registers. So the
// thread makes it in the detour, instructions before the trampoline, which take the registers back from a detourFrame
// on its stack.
const (
	detour     = "\x0f\x05\x5f\x5a\x41\x5a\xc2\x90\x00" // SYSCALL; POPQ DI; POPQ DX; POPQ R10; RET $144
	detourRoom = trampolineSize + linkSize              // from its start to the end of the vDSO
)

type detourFrame struct {
	DI, DX, R10, IP uint64
	Limit           unix.Timespec
}

// detourDepth is the bytes of a detourFrame and of the red zone above it.
const detourDepth = 48 + 128

// limit is the relative time limit of a call.
type limit struct {
	argument *uint64 // nil: there is none
	millis   bool    // it is a number of milliseconds, and no pointer
	left     uint64  // where the kernel has written how much is left; 0: nowhere
	micros   bool    // that is a struct timeval
}

func (r *Registers) limit() limit {
	const futexCommand, futexWait = 0x7f, 0
	switch r.Call {
	case sysPoll:
		return limit{argument: &r.DX, millis: true}
	case sysEpollWait, unix.SYS_EPOLL_PWAIT:
		return limit{argument: &r.R10, millis: true}
	case unix.SYS_EPOLL_PWAIT2, unix.SYS_SEMTIMEDOP:
		return limit{argument: &r.R10}
	case unix.SYS_RT_SIGTIMEDWAIT:
		return limit{argument: &r.DX}
	case unix.SYS_NANOSLEEP:
		return limit{argument: &r.DI, left: r.SI}
	case sysSelect:
		return limit{argument: &r.R8, left: r.R8, micros: true}
	case unix.SYS_PSELECT6:
		return limit{argument: &r.R8, left: r.R8}
	case unix.SYS_PPOLL:
		return limit{argument: &r.DX, left: r.DX}
	case unix.SYS_FUTEX:
		if r.SI&futexCommand == futexWait {
			return limit{argument: &r.R10}
		}
	case unix.SYS_CLOCK_NANOSLEEP:
		if r.SI&unix.TIMER_ABSTIME == 0 && slices.Contains([]uint64{unix.CLOCK_REALTIME, unix.CLOCK_MONOTONIC,
			unix.CLOCK_BOOTTIME, unix.CLOCK_TAI}, r.DI) {
			return limit{argument: &r.DX, left: r.R10}
		}
	}
	return limit{}
}

// timed reports whether the thread was interrupted in a call that has a relative time limit.
func (r *Registers) timed() bool {
	l := r.limit()
	if r.resumed() == *r || l.argument == nil {
		return false
	}
	return l.millis && int32(*l.argument) > 0 || !l.millis && *l.argument != 0
}

// WaitOn is for an occupied process whose threads were given the Registers and Waited of others, so long ago. Calls
// with a time limit go on with the rest of that, and so do short transfers. vdso is the end of the vDSO.
func (p *Process) WaitOn(vdso uint64, passed time.Duration) {
	vdso = cmp.Or(p.vdsoCopy, vdso)
	p.placeCode(vdso-detourRoom, detour) // a handler may return there
	p.placeCode(vdso-restRoom, restCode)
	for _, t := range p.Threads {
		r := &t.Registers
		if r.Call >= 0 && int64(r.AX) == restartBlock { // only the other kernel knew how to go on
			if r.Call == unix.SYS_RESTART_SYSCALL {
				r.Call = t.numberBefore(r.IP-callSize, vdso)
			}
			if r.AX = 1<<64 + restartNoHand; r.Call == NoCall {
				r.AX = ^uint64(unix.EINTR) + 1
			}
		}
		t.shorten(vdso, passed)
		t.transferRest(vdso)
	}
}

// ExitOnRelease follows WaitOn, and takes the same address. The thread will exit instead of running the program.
func (t *Thread) ExitOnRelease(vdso uint64) error {
	at := cmp.Or(t.p.vdsoCopy, vdso) - detourRoom
	if !t.p.placeCode(at, detour) {
		return errors.New("the vDSO has no room for the exit of the main thread")
	}
	t.Registers = t.Registers.Calling(at, unix.SYS_EXIT, [6]uint64{})
	return nil
}

// placeCode writes instructions to the vDSO, and reports whether they are there. They replace only padding.
func (p *Process) placeCode(at uint64, code string) bool {
	there := make([]byte, len(code))
	if p.Read(at, there) != nil || string(there) != code && len(bytes.Trim(there, "\x00")) > 0 {
		return false
	}
	_, err := p.Memory.WriteAt([]byte(code), int64(at))
	return err == nil
}

// shorten takes what has passed from the limit of a timed call. Where that cannot be done it has the whole again.
func (t *Thread) shorten(vdso uint64, passed time.Duration) {
	r := t.Registers
	if !r.timed() {
		return
	}
	l := r.limit()
	rest, ok := t.rest(l, passed)
	if !ok {
		return
	}
	if l.left != 0 && l.left == *l.argument { // the kernel writes there itself
		if l.micros {
			rest.Nsec = (rest.Nsec + 999) / 1000
		}
		_ = t.p.Write(l.left, rest)
		return
	}
	f := detourFrame{DI: r.DI, DX: r.DX, R10: r.R10, IP: r.IP}
	if at := vdso - detourRoom + callSize; r.IP != at {
		r.IP, r.SP = at, r.SP-detourDepth
	} else if t.p.Read(r.SP, &f) != nil {
		return
	}
	if f.Limit, *l.argument = rest, r.SP+32; l.millis {
		*l.argument = uint64(rest.Nano()+1e6-1) / 1e6
	}
	if t.p.placeCode(vdso-detourRoom, detour) && t.p.Write(r.SP, f) == nil {
		r.AX = 1<<64 + restartNoHand
		t.Registers = r
	}
}

// rest is what is left of a limit.
func (t *Thread) rest(l limit, passed time.Duration) (rest unix.Timespec, ok bool) {
	if l.millis {
		rest = unix.NsecToTimespec(int64(int32(*l.argument)) * 1e6)
	} else if t.p.Read(cmp.Or(l.left, *l.argument), &rest) != nil {
		return rest, false
	}
	if l.micros {
		rest.Nsec *= 1000
	}
	if l.left == 0 {
		passed += t.Waited
	}
	if rest.Sec, rest.Nsec = rest.Sec-int64(passed/time.Second), rest.Nsec-int64(passed%time.Second); rest.Nsec < 0 {
		rest.Sec, rest.Nsec = rest.Sec-1, rest.Nsec+1e9
	}
	if rest.Sec < 0 {
		return unix.Timespec{}, true
	}
	return rest, true
}

// numberBefore is the number of the call at an address, if the instruction before that says it, as in the C library
// and in Go; else NoCall.
func (t *Thread) numberBefore(at, vdso uint64) int64 {
	var f detourFrame
	if at == vdso-detourRoom && t.p.Read(t.Registers.SP, &f) == nil {
		at = f.IP - callSize
	}
	var load struct { // MOVL $number, AX
		Code   byte
		Number uint32
	}
	if t.p.Read(at-5, &load) != nil || load.Code != 0xb8 {
		return NoCall
	}
	return int64(load.Number)
}
