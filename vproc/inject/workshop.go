package inject

import (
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

// options returns the ptrace options for the process's threads.
func (p *Process) options() int {
	if p.bound {
		return unix.PTRACE_O_EXITKILL
	}
	return 0
}

// Occupy prepares a process to become another one. From now on, calls need none of its memory except a workshop at the
// given address. The process dies with its tracer before Release, unless it is parked. In that case the caller must
// later call Vacate. If the process is already occupied, its old workshop becomes ordinary memory.
func (p *Process) Occupy(at uint64) error {
	p.bound = p.parkAt == 0
	if err := p.Main().tracee().SetOptionsUnfiltered(p.options()); err != nil {
		return err
	}
	var b Batch
	b.Call("create the scratch mapping", unix.SYS_MMAP, at, WorkshopSize, unix.PROT_READ|unix.PROT_WRITE,
		unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_NORESERVE|unix.MAP_FIXED_NOREPLACE, -1, 0)
	b.Call("create the scratch mapping", unix.SYS_MPROTECT, at, codeSize, unix.PROT_READ|unix.PROT_EXEC)
	err := p.Main().run(&b, func() error { return p.Main().oneByOne(&b) }) // which needs no scratch memory
	if err == nil && !p.occupied {
		err = p.dropScratch()
	}
	if err != nil {
		return err
	}
	vdso, covered := p.code, p.covered
	p.moveCode(at, nil)
	p.occupied, p.scratch, p.room, p.vdsoCopy = true, at+codeSize, WorkshopSize-codeSize, 0
	if err := p.hold(); err != nil {
		return err
	}
	_, err = p.Memory.WriteAt(covered, int64(vdso)) // the thread now waits in the workshop
	return err
}

// Workshop returns the argument of Occupy, or 0 if the process is not occupied.
func (p *Process) Workshop() uint64 {
	if p.occupied {
		return p.code
	}
	return 0
}

// threadFlags are the flags of clone(2) for a new thread.
const threadFlags = unix.CLONE_VM | unix.CLONE_FS | unix.CLONE_FILES | unix.CLONE_SIGHAND | unix.CLONE_THREAD |
	unix.CLONE_SYSVSEM | unix.CLONE_PTRACE

// NewThreads runs a batch in the main thread of an occupied process, and then gives it threads with these IDs.
func (p *Process) NewThreads(ctx context.Context, b *Batch, tids []int) error {
	clones := make([]*Call, len(tids))
	for i, tid := range tids {
		clones[i] = b.clone("", tid, threadFlags, 0)
	}
	if err := p.Main().Run(b); err != nil {
		return err
	}
	for i, tid := range tids {
		if clones[i].Err() != nil {
			if err := p.clone("thread", tid, threadFlags, 0); err != nil {
				return err
			}
		}
		t := &Thread{TID: tid, p: p, astray: true}
		p.Threads = append(p.Threads, t)
		if err := t.awaitStop(ctx); err != nil {
			return err
		}
	}
	return nil
}

// clone makes the main thread call clone3(2) for a task with the given ID. what names that task in errors.
func (p *Process) clone(what string, id, flags int, exit unix.Signal) error {
	return sys.ReusePID(id, func() error {
		var b Batch
		b.clone(fmt.Sprintf("%s %d", what, id), id, flags, exit)
		return p.Main().Run(&b)
	})
}

func (b *Batch) clone(what string, id, flags int, exit unix.Signal) *Call {
	return b.Call(what, unix.SYS_CLONE3, b.Words(flags, 0, 0, 0, exit, 0, 0, 0, Bytes(int32(id)), 1), 10*8)
}
