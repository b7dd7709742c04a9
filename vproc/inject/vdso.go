package inject

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// A process that has changed kernels has two vDSOs: the kernel's, and a copy of the one that its program started with.
// The kernel's is replaced at the next change, so the detour is in the copy. A link, which is linkMagic and the end of
// the copy, takes the detour's place in the kernel's vDSO, and is repeated at the end of the copy.
const (
	linkMagic = "ssi vDSO"
	linkSize  = 16

	// VdsoRoom is the number of bytes at the end of a vDSO that this package writes to.
	VdsoRoom = restRoom
	// CopyRoom is the part of VdsoRoom that is free in a copy, as its distance from the end. It has 160 bytes.
	CopyRoom = trampolineSize

	// leaveTime is how long threads may take to leave the vDSO.
	leaveTime = 500 * time.Millisecond
	// handlerStack is the most stack that a signal handler can use without hiding its frame, in bytes.
	handlerStack = 32 << 10
)

// VdsoCopy returns the address at which the copy of an earlier kernel's vDSO ends, or 0 if the process has none.
func (p *Process) VdsoCopy() uint64 { return p.vdsoCopy }

// LinkVdso records a copy in an occupied process. The arguments are the ends of the kernel's vDSO and of the copy.
func (p *Process) LinkVdso(vdso, vdsoCopy uint64) error {
	link := binary.NativeEndian.AppendUint64([]byte(linkMagic), vdsoCopy)
	_, err1 := p.Memory.WriteAt(link, int64(vdso-detourRoom))
	_, err2 := p.Memory.WriteAt(link, int64(vdsoCopy-linkSize))
	p.vdsoCopy = vdsoCopy
	return cmp.Or(err1, err2)
}

// followLink returns the end of the copy, or 0 if the bytes are not a link or the program has removed the copy.
func (p *Process) followLink(link []byte) uint64 {
	if !bytes.HasPrefix(link, []byte(linkMagic)) {
		return 0
	}
	end, again := binary.NativeEndian.Uint64(link[len(linkMagic):]), make([]byte, linkSize)
	if _, err := p.Memory.ReadAt(again, int64(end-linkSize)); err != nil || !bytes.Equal(again, link) {
		return 0
	}
	return end
}

// leaveVdso lets the threads that are in a call of the vDSO run until they are stopped outside of it, because such a
// call cannot continue on another kernel. It sets Thread.InVdso, and reports whether any thread has run. Single steps
// would be more exact, but would kill the process with SIGTRAP if the tracer died.
func (p *Process) leaveVdso(ctx context.Context, deadline time.Time) (ran bool, err error) {
	start, end, _ := p.area("[vdso]")
	inside := func(ip uint64) bool { return start <= ip && ip+detourRoom < end }
	var late []*Thread
	for _, t := range p.Threads {
		// The program must not see the result of a system call: it may be an answer of the gate; see Seize.
		if t.InVdso = t.within(inside); t.InVdso && (t.Registers.Call < 0 || inside(t.Registers.IP)) {
			late = append(late, t)
		}
	}
	for ; len(late) > 0 && !p.signaled && time.Now().Before(deadline); ran = true {
		if err := p.runBriefly(ctx, late); err != nil {
			return true, err
		}
		late = slices.DeleteFunc(late, func(t *Thread) bool {
			return p.Thread(t.TID) == nil || t.Registers.Interrupted() || !t.within(inside)
		})
	}
	return ran, nil
}

// runBriefly lets threads continue and stops them again. It drops those that have exited from p.Threads.
func (p *Process) runBriefly(ctx context.Context, threads []*Thread) (failed error) {
	for _, t := range threads {
		_ = unix.PtraceCont(t.TID, 0) // awaitStop reports any error
	}
	nap()
	for _, t := range threads {
		_ = t.tracee().Interrupt() // likewise
	}
	signaled := false
	for _, t := range threads {
		if err := t.awaitStop(ctx); err != nil {
			if t.TID == p.Task() || !t.ended() {
				failed = cmp.Or(failed, err)
			}
			p.Threads = slices.DeleteFunc(p.Threads, func(other *Thread) bool { return other == t })
		}
		signaled = signaled || p.signaled
	}
	p.signaled = signaled
	return failed
}

// within reports whether the thread executes certain code, or will return to it from a signal handler.
func (t *Thread) within(code func(ip uint64) bool) bool {
	at := interruption{IP: t.Registers.IP, SP: t.Registers.SP, Mask: t.Mask}
	for found := true; found; at, found = t.p.interruptionAbove(at) {
		if code(at.IP) {
			return true
		}
	}
	return false
}

// interruption is the end of struct ucontext in a signal frame, from the stack pointer on.
type interruption struct {
	SP, IP, _, Segments uint64
	_                   [4]uint64
	FPState             uint64
	_                   [8]uint64
	Mask                uint64
}

// interruptionAbove searches a stack for the frame of a signal handler that is running. Such a handler has blocked
// more signals than the code that it interrupted, which distinguishes its frame from the remains of earlier ones.
func (p *Process) interruptionAbove(now interruption) (_ interruption, found bool) {
	const (
		segments       = "\x33\x00\x00\x00\x00\x00\x2b\x00" // CS, GS, FS and SS
		segmentsOffset = 24
		frameSize      = 512 // bounds the distance to the floating-point state, which follows the frame
	)
	if now.Mask == 0 {
		return now, false
	}
	if p.stack == nil {
		p.stack = make([]byte, handlerStack)
	}
	n, _ := p.Memory.ReadAt(p.stack, int64(now.SP)) // the stack may end earlier
	for at := 0; at+segmentsOffset < n; at++ {
		skip := bytes.Index(p.stack[at+segmentsOffset:n], []byte(segments))
		if skip < 0 {
			break
		}
		at += skip
		var old interruption
		if _, err := binary.Decode(p.stack[at:n], binary.NativeEndian, &old); err == nil &&
			old.FPState-(now.SP+uint64(at)) < frameSize && old.Mask != now.Mask && old.Mask&^now.Mask == 0 {
			return old, true
		}
	}
	return now, false
}
