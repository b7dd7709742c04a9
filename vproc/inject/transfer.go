package inject

import (
	"fmt"
	"math"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
)

// A blocking write to a pipe, socket or terminal returns early when its thread is stopped, and so does a receive with
// MSG_WAITALL. Programs without signal handlers never see that otherwise, and some lose the rest of their data. So the
// thread repeats the call for the rest in restCode, which precedes the detour, and adds up the results.
//
// It first waits in poll(2). The kernel would restart a call that has transferred nothing after a handler with
// SA_RESTART, whereas the program's own call would have returned.
const (
	pollCode = "\x0f\x05\x85\xc0" + // SYSCALL; TESTL AX, AX
		"\x5f\x5e\x5a\x59\x78\x03\x91" // POPQ DI; POPQ SI; POPQ DX; POPQ CX; JS sum; XCHGL AX, CX
	restCode = pollCode + "\x0f\x05" + // SYSCALL
		"\x59\x85\xc0\x78\x02\x01\xc1\x91" + // sum: POPQ CX; TESTL AX, AX; JS done; ADDL AX, CX; done: XCHGL AX, CX
		"\x5e\x5a\xc2\x00\x01" // POPQ SI; POPQ DX; RET $256
	restRoom = detourRoom + 32 // from its start to the end of the vDSO

	// The distances from the end of the vDSO to the instructions after its two calls.
	afterPoll = restRoom - callSize
	afterRest = afterPoll - uint64(len(pollCode))

	// frameBytes is the size of a restFrame, and of a pollFrame.
	frameBytes = 32
	// restDepth is the size of a restFrame, and of the vector and the program's red zone above it.
	restDepth = frameBytes + vectorRoom + 128
	// maxTransfer is the most bytes that one call transfers: MAX_RW_COUNT in include/linux/fs.h.
	maxTransfer = 0x7ffff000
)

// restFrame is on the stack of a thread in restCode.
type restFrame struct{ Done, SI, DX, IP uint64 }

// pollFrame lies below the restFrame during the poll, and has the call that follows.
type pollFrame struct{ DI, SI, DX, Call uint64 }

// short reports whether the thread is at the end of a call that should have transferred more.
func (r *Registers) short() bool {
	whole := r.Call == unix.SYS_WRITE || r.Call == unix.SYS_SENDTO ||
		r.Call == unix.SYS_RECVFROM && r.R10&(unix.MSG_WAITALL|unix.MSG_PEEK|unix.MSG_TRUNC) == unix.MSG_WAITALL
	return whole && int64(r.AX) > 0 && r.AX < min(r.DX, maxTransfer)
}

// blocks reports whether the thread's call transfers bytes without boundaries, and waits until it can. timed reports
// whether that wait has a limit.
func (t *Thread) blocks() (blocks, timed bool) {
	r, fd := &t.Registers, int(int32(t.Registers.DI))
	info, _ := proc.File(t.p.Task(), fmt.Sprint("fdinfo/", fd))
	flags, err := strconv.ParseUint(string(proc.Field(info, "flags")), 8, 32)
	options := map[int64]uint64{unix.SYS_SENDTO: r.R10, unix.SYS_RECVFROM: r.R10, unix.SYS_SENDMSG: r.DX}[r.Call]
	link := fmt.Sprintf("/proc/%d/fd/%d", t.p.Task(), fd)
	var x unix.Statx_t // without asking the server of a file, which may be the caller
	if err != nil || flags&unix.O_NONBLOCK != 0 || options&unix.MSG_DONTWAIT != 0 ||
		unix.Statx(0, link, unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &x) != nil {
		return false, false
	} else if kind := x.Mode & unix.S_IFMT; kind != unix.S_IFSOCK {
		return kind == unix.S_IFIFO || kind == unix.S_IFCHR, false
	}
	own, err := t.p.File(fd)
	if err != nil {
		return false, false
	}
	defer func() { _ = unix.Close(own) }()
	timeout := unix.SO_SNDTIMEO
	if r.Call == unix.SYS_RECVFROM {
		timeout = unix.SO_RCVTIMEO
	}
	kind, _ := unix.GetsockoptInt(own, unix.SOL_SOCKET, unix.SO_TYPE) // it is a socket
	limit, err := unix.GetsockoptTimeval(own, unix.SOL_SOCKET, timeout)
	return kind == unix.SOCK_STREAM, err != nil || limit.Nano() != 0
}

// transferRest has a thread continue a short transfer, if that is possible. If a signal handler runs first, or the
// rest fails, the program gets the count so far, as it would have. vdso is the end of the vDSO.
func (t *Thread) transferRest(vdso uint64) {
	r := t.Registers
	f := restFrame{Done: r.AX, SI: r.SI, DX: r.DX, IP: r.IP}
	if _, vector := t.vectorCall(); !vector && !r.short() {
		return
	}
	blocks, timed := t.blocks()
	r.IP, r.SP, r.AX = vdso-afterRest, r.SP-restDepth, 1<<64+restartNoHand
	switch {
	case !blocks:
		return
	case t.Registers.short():
		r.SI, r.DX = r.SI+f.Done, min(r.DX, maxTransfer)-f.Done
	case !t.aimAtRestOfVector(&r, r.SP+frameBytes):
		return
	}
	if !t.p.placeCode(vdso-restRoom, restCode) || t.p.Write(r.SP, f) != nil {
		return
	}
	// A call with a timeout is never restarted. A program with no_new_privs may have a filter that forbids poll.
	status, _ := proc.File(t.p.PID, fmt.Sprintf("task/%d/status", t.TID))
	if t.Registers = r; !timed && string(proc.Field(status, "NoNewPrivs")) == "0" {
		t.pollFirst(vdso)
	}
}

// pollFirst has a thread that is about to make the call of restCode wait for its descriptor first.
func (t *Thread) pollFirst(vdso uint64) {
	r := &t.Registers
	below := struct {
		File  unix.PollFd // in the red zone
		Frame pollFrame
	}{unix.PollFd{Fd: int32(r.DI), Events: unix.POLLOUT}, pollFrame{r.DI, r.SI, r.DX, uint64(r.Call)}}
	if r.Call == unix.SYS_RECVFROM {
		below.File.Events = unix.POLLIN
	}
	const pollFdSize, forever = 8, math.MaxUint64
	if file := r.SP - frameBytes - pollFdSize; t.p.Write(file, below) == nil {
		r.IP, r.SP = vdso-afterPoll, r.SP-frameBytes
		r.Call, r.DI, r.SI, r.DX = sysPoll, file, 1, forever
	}
}

// leaveRest describes a thread that is in a call of restCode as if it had returned from its own call.
func (t *Thread) leaveRest(vdso uint64) {
	r := t.Registers
	var next pollFrame
	if r.Call >= 0 && r.IP == vdso-afterPoll && t.p.Read(r.SP, &next) == nil {
		r.IP, r.SP, r.AX, r.DI, r.Call = vdso-afterRest, r.SP+frameBytes, 0, next.DI, int64(next.Call)
	}
	var f restFrame
	if r.Call < 0 || r.IP != vdso-afterRest || t.p.Read(r.SP, &f) != nil {
		return
	}
	r.AX = f.Done + uint64(max(int64(r.AX), 0))
	r.IP, r.SP, r.SI, r.DX = f.IP, r.SP+restDepth, f.SI, f.DX
	t.Registers = r
}
