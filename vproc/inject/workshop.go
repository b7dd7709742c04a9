package inject

import (
	"cmp"
	"context"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

const (
	// WorkshopSize is how many bytes of the address space Occupy takes.
	WorkshopSize = 64 << 20
	codeSize     = 4096
)

// loop makes the calls at BX, each an order, until one has a negative number, or fails and must not.
const loop = "" +
	"\x48\x8b\x03\x48\x85\xc0\x78\x33" + // next: MOVQ (BX), AX; TESTQ AX, AX; JS done
	"\x48\x8b\x7b\x08\x48\x8b\x73\x10\x48\x8b\x53\x18" + // the arguments: DI, SI, DX
	"\x4c\x8b\x53\x20\x4c\x8b\x43\x28\x4c\x8b\x4b\x30" + // R10, R8, R9
	"\x0f\x05\x48\x89\x43\x40" + // SYSCALL; MOVQ AX, 64(BX)
	"\x48\x3d\x01\xf0\xff\xff\x72\x07" + // CMPQ AX, $-4095; JCS on
	"\x48\x83\x7b\x38\x00\x75\x06" + // CMPQ 56(BX), $0; JNE done
	"\x48\x83\xc3\x48\xeb\xc5" + // on: ADDQ $72, BX; JMP next
	"\xcc" // done: INT3

// An order is the number of a call, its arguments, whether it is needed, and its result.
const orderWords = 9

// options returns the ptrace options for the process's threads.
func (p *Process) options() (options int) {
	if p.occupied {
		options = unix.PTRACE_O_TRACECLONE
	}
	if p.bound {
		options |= unix.PTRACE_O_EXITKILL
	}
	return options
}

// Occupy prepares a process to become another one. From now on, calls need none of its memory except a workshop at the
// given address. The process dies with its tracer before Release, unless it is parked. In that case the caller must
// later reset the action of SIGTRAP and call Vacate.
func (p *Process) Occupy(at uint64) error {
	p.bound = p.parkAt == 0
	options := p.options() | unix.PTRACE_O_TRACECLONE
	if err := cmp.Or(p.Main().tracee().SetOptionsUnfiltered(options), p.dropScratch()); err != nil {
		return err
	}
	var b Batch
	b.Call("create the scratch mapping", unix.SYS_MMAP, at, WorkshopSize, unix.PROT_READ|unix.PROT_WRITE,
		unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_NORESERVE|unix.MAP_FIXED_NOREPLACE, -1, 0)
	b.Call("create the scratch mapping", unix.SYS_MPROTECT, at, codeSize, unix.PROT_READ|unix.PROT_EXEC)
	if err := cmp.Or(p.Main().Run(&b), p.Tidy()); err != nil {
		return err
	}
	vdso, covered := p.code, p.covered
	p.occupied, p.code, p.covered, p.scratch, p.room = true, at, nil, at+codeSize, WorkshopSize-codeSize
	// The death of the tracer cancels a SIGTRAP that it has waited for, so parkCode follows the loop.
	if _, err := p.Memory.WriteAt([]byte(loop+parkCode), int64(at+trampolineSize)); err != nil || p.parkAt == 0 {
		return err
	}
	if err := p.catchTrap(); err != nil {
		return err
	}
	_, err := p.Memory.WriteAt(covered, int64(vdso)) // the thread now waits in the workshop
	return err
}

// Hurry is Run in an occupied process, with one stop for all calls. That is by SIGTRAP, which the process must not
// ignore.
func (t *Thread) Hurry(b *Batch) error {
	orders := make([]uint64, 0, orderWords*len(b.calls)+1)
	for _, c := range b.calls {
		args := c.at(t.p.scratch)
		orders = append(append(append(orders, uint64(c.nr)), args[:]...), uint64(len(c.what)), 0)
	}
	orders = append(orders, 1<<63)
	at := t.p.scratch + uint64(b.place(Bytes(orders)))
	if err := t.run(b, func() error { return t.runLoop(at) }); err != nil {
		return err
	}
	if err := t.p.Read(at, orders); err != nil {
		return err
	}
	for i, c := range b.calls {
		if c.Value = int64(orders[orderWords*(i+1)-1]); c.failure() != nil {
			return c.failure()
		}
	}
	return nil
}

func (t *Thread) runLoop(orders uint64) error {
	r := t.Registers.Calling(t.p.code+trampolineSize, 0, [6]uint64{})
	r.BX, r.SP = orders, t.p.code+WorkshopSize // the stack is for catchTrap
	// The mask comes first, because a trap while SIGTRAP is blocked resets its action.
	if err := cmp.Or(t.tracee().SetMask(^uint64(1<<(unix.SIGTRAP-1))), t.tracee().SetRegisters(r)); err != nil {
		return err
	}
	if err := t.until(unix.PtraceCont, unix.SIGTRAP); err != nil {
		return err
	}
	if now, err := t.tracee().Registers(); err != nil || now.IP != r.IP+uint64(len(loop)) {
		return cmp.Or(err, fmt.Errorf("thread %d was sent SIGTRAP", t.TID))
	}
	return nil
}

// NewThread gives an occupied process one more, of this number.
func (p *Process) NewThread(ctx context.Context, tid int) (*Thread, error) {
	const flags = unix.CLONE_VM | unix.CLONE_FS | unix.CLONE_FILES | unix.CLONE_SIGHAND | unix.CLONE_THREAD |
		unix.CLONE_SYSVSEM
	t := &Thread{TID: tid, p: p}
	if err := p.clone("thread", tid, flags, 0); err != nil {
		return nil, err
	}
	p.Threads = append(p.Threads, t)
	return t, t.awaitStop(ctx)
}

// clone makes the main thread call clone3(2) for a task with the given ID. what names that task in errors.
func (p *Process) clone(what string, id, flags int, exit unix.Signal) error {
	return sys.ReusePID(id, func() error {
		var b Batch
		b.Call(fmt.Sprintf("%s %d", what, id), unix.SYS_CLONE3,
			b.Words(flags, 0, 0, 0, exit, 0, 0, 0, Bytes(int32(id)), 1), 10*8)
		return p.Main().Run(&b)
	})
}
