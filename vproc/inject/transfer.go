package inject

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// A blocking write to a pipe, socket or terminal returns early when its thread is stopped, and so does a receive with
// MSG_WAITALL. Programs without signal handlers never see that otherwise, and some lose the rest of their data. So the
// thread repeats the call for the rest in restCode, which precedes the detour, and adds up the results.
const (
	restCode = "\x0f\x05" + // SYSCALL
		"\x59\x85\xc0\x78\x02\x01\xc1\x91" + // POPQ CX; TESTL AX, AX; JS done; ADDL AX, CX; done: XCHGL AX, CX
		"\x5e\x5a\xc2\x80\x00" // POPQ SI; POPQ DX; RET $128
	restRoom = detourRoom + 16 // from its start to the end of the vDSO

	// restDepth is the size of a restFrame and of the red zone above it, in bytes.
	restDepth = 32 + redZone
	// maxTransfer is the most bytes that one call transfers: MAX_RW_COUNT in include/linux/fs.h.
	maxTransfer = 0x7ffff000
)

// restFrame is on the stack of a thread in restCode.
type restFrame struct{ Done, SI, DX, IP uint64 }

// short reports whether the thread is at the end of a call that should have transferred more.
func (r *Registers) short() bool {
	whole := r.Call == unix.SYS_WRITE || r.Call == unix.SYS_SENDTO ||
		r.Call == unix.SYS_RECVFROM && r.R10&(unix.MSG_WAITALL|unix.MSG_PEEK|unix.MSG_TRUNC) == unix.MSG_WAITALL
	return whole && int64(r.AX) > 0 && r.AX < min(r.DX, maxTransfer)
}

// streams reports whether a descriptor transfers bytes without boundaries, and can block.
func (p *Process) streams(fd int) bool {
	var x unix.Statx_t // without asking the server of a file, which may be the caller
	if unix.Statx(0, fmt.Sprintf("/proc/%d/fd/%d", p.PID, fd), unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &x) != nil {
		return false
	} else if kind := x.Mode & unix.S_IFMT; kind != unix.S_IFSOCK {
		return kind == unix.S_IFIFO || kind == unix.S_IFCHR
	}
	own, err := p.File(fd)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(own) }()
	kind, _ := unix.GetsockoptInt(own, unix.SOL_SOCKET, unix.SO_TYPE) // it is a socket
	return kind == unix.SOCK_STREAM
}

// transferRest has a thread continue a short transfer, if that is possible. If a signal handler runs first, or the
// rest fails, the program gets the count so far, as it would have. vdso is the end of the vDSO.
func (t *Thread) transferRest(vdso uint64) {
	r := t.Registers
	f := restFrame{Done: r.AX, SI: r.SI, DX: r.DX, IP: r.IP}
	r.IP, r.SP, r.AX = vdso-restRoom+callSize, r.SP-restDepth, 1<<64+restartNoHand
	if t.Registers.short() && t.p.streams(int(int32(r.DI))) {
		r.SI, r.DX = r.SI+f.Done, min(r.DX, maxTransfer)-f.Done
	} else if !t.aimAtRestOfVector(&r) {
		return
	}
	if t.p.placeCode(vdso-restRoom, restCode) && t.p.Write(r.SP, f) == nil {
		t.Registers = r
	}
}

// leaveRest describes a thread that is in the call of restCode as if it had returned from its own call.
func (t *Thread) leaveRest(vdso uint64) {
	r := &t.Registers
	var f restFrame
	if r.Call < 0 || r.IP != vdso-restRoom+callSize || t.p.Read(r.SP, &f) != nil {
		return
	}
	r.AX = f.Done + uint64(max(int64(r.AX), 0))
	r.IP, r.SP, r.SI, r.DX = f.IP, r.SP+restDepth, f.SI, f.DX
}
