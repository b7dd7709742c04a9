package inject

import (
	"encoding/binary"
	"slices"

	"golang.org/x/sys/unix"
)

// Registers is struct user_regs_struct of x86-64.
type Registers struct {
	R15, R14, R13, R12, BP, BX, R11, R10, R9, R8, AX, CX, DX, SI, DI uint64
	// Call is the number of the system call that the thread is in, or NoCall.
	Call                                                  int64
	IP, CS, Flags, SP, SS, FSBase, GSBase, DS, ES, FS, GS uint64
}

// Is64Bit reports whether the registers belong to a thread that runs x86-64 code.
func (r *Registers) Is64Bit() bool { return r.CS == codeOf64 }

// ofWorker reports whether the thread runs only in the kernel; see copy_thread in arch/x86/kernel/process.c.
func (r *Registers) ofWorker() bool { return r.IP == 0 && r.SP == 0 }

// NoCall is Registers.Call outside of one.
const NoCall = -1

// Again is the result of a system call that has the thread make it once more.
const Again = restartNoIntr

const (
	codeOf64 = 0x33 // the segment of 64-bit code: __USER_CS of the kernel
	callSize = 2    // bytes of SYSCALL
)

// What a call says to the kernel when a signal has interrupted it: include/linux/errno.h.
const (
	restartSys    = -512
	restartNoIntr = -513
	restartNoHand = -514
	restartBlock  = -516
)

// Calls that not all processors have.
const sysPoll, sysSelect, sysEpollWait = 7, 23, 232

// patient has calls be made again that fail with EINTR when their thread is merely stopped: "Interruption of system
// calls and library functions by stop signals" in signal(7). If a handler runs they fail all the same.
func (r *Registers) patient() {
	if int64(r.AX) == -int64(unix.EINTR) && slices.Contains([]int64{
		sysEpollWait, unix.SYS_EPOLL_PWAIT, unix.SYS_EPOLL_PWAIT2, unix.SYS_RT_SIGTIMEDWAIT, unix.SYS_SEMOP,
		unix.SYS_SEMTIMEDOP, unix.SYS_READ, unix.SYS_READV, unix.SYS_RECVFROM, unix.SYS_RECVMSG, unix.SYS_RECVMMSG,
		unix.SYS_ACCEPT, unix.SYS_ACCEPT4, unix.SYS_WRITE, unix.SYS_WRITEV, unix.SYS_SENDTO, unix.SYS_SENDMSG,
		unix.SYS_IO_GETEVENTS,
	}, r.Call) {
		r.AX = 1<<64 + restartNoHand
	}
}

// resumed is what the kernel makes of r on the way back to the program if no handler runs: arch_do_signal_or_restart
// in arch/x86/kernel/signal.c.
func (r Registers) resumed() Registers {
	if r.Call < 0 {
		return r
	}
	switch int64(r.AX) {
	case restartSys, restartNoIntr, restartNoHand:
		r.AX, r.IP = uint64(r.Call), r.IP-callSize
	case restartBlock:
		r.AX, r.IP = unix.SYS_RESTART_SYSCALL, r.IP-callSize
	}
	return r
}

// Interrupted reports whether the thread is at the end of a call that it is going to make again.
func (r Registers) Interrupted() bool { return r.resumed() != r }

// Calling is r before the instruction at makes a call; see syscall(2).
func (r Registers) Calling(at uint64, nr int, a [6]uint64) Registers {
	r.IP, r.AX, r.Call = at, uint64(nr), NoCall
	r.DI, r.SI, r.DX, r.R10, r.R8, r.R9 = a[0], a[1], a[2], a[3], a[4], a[5]
	return r
}

// trampolineSize is the room for one, in bytes.
const trampolineSize = 176

// loopOffset is the position of loop in a parkedTrampoline.
const loopOffset = 56

// Numbers of registers in instructions.
const regAX, regCX, regDX, regSI, regDI = 0, 1, 2, 6, 7

// load appends MOVQ instructions for pairs of a register and a value.
func load(code []byte, pairs ...uint64) []byte {
	for p := range slices.Chunk(pairs, 2) {
		code = binary.LittleEndian.AppendUint64(append(code, 0x48|byte(p[0]>>3), 0xb8|byte(p[0]&7)), p[1])
	}
	return code
}

// beginTrampoline returns instructions for an address that make a call, and then set the mask of endTrampoline.
func beginTrampoline(at uint64) []byte {
	code := append(make([]byte, 0, trampolineSize), 0x0f, 0x05) // SYSCALL
	return append(load(code, regAX, unix.SYS_RT_SIGPROCMASK, regDI, unix.SIG_SETMASK, regSI, at+trampolineSize-8,
		regDX, 0, 10, 8), 0x0f, 0x05)
}

func endTrampoline(code []byte, mask uint64) []byte {
	return binary.LittleEndian.AppendUint64(append(code[:parkOffset], parkCode...), mask)
}

// trampoline is instructions for an address that make a call, and go on with these registers and this signal mask.
// They use neither stack nor flags.
func trampoline(at uint64, r Registers, mask uint64) []byte {
	code := load(beginTrampoline(at), regAX, r.AX, regCX, r.CX, regDX, r.DX, regSI, r.SI, regDI, r.DI, 8, r.R8,
		9, r.R9, 10, r.R10, 11, r.R11)
	// JMP to the address that follows
	return endTrampoline(binary.LittleEndian.AppendUint64(append(code, 0xff, 0x25, 0, 0, 0, 0), r.IP), mask)
}

// parkedTrampoline is like trampoline, but blocks all signals and jumps to the offset parkAt. It is the same for all
// threads, and has room for loop, which ends with the same jump.
func parkedTrampoline(at, parkAt uint64) []byte {
	park := func(code []byte) []byte { return append(code, 0xeb, byte(int(parkAt)-len(code)-2)) } // JMP
	return endTrampoline(park(append(park(beginTrampoline(at)), loop...)), ^uint64(0))
}
