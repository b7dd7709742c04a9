package image

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// Options say how a process is restored.
type Options struct {
	// Lacks is for a process that moves: its time has gone on meanwhile, and a file is the same only on a file system
	// that both machines have. It is told which inodes must be in the stream, before more of that is read. nil: it is
	// restarted, and lacks the unlinked ones only.
	Lacks func(inodes []uint32) error
}

// restorer makes one process.
type restorer struct {
	*Process
	Options
	ctx context.Context
	in  *Reader
	p   *inject.Process

	passed  time.Duration     // for the process, since it was described
	root    int               // its root directory
	tracer  int               // its descriptor for this process, above all others
	found   []int             // each of Inodes, as O_PATH or in memory; -1: there is none
	carried map[uint32]bool   // those in memory
	pipes   map[uint64][2]int // by their numbers
	opened  []int             // all descriptors of this process
}

// IdleProgram is a file of sys.Idle, and a path by which processes of root execute it.
func IdleProgram() (f *os.File, path string, err error) {
	if f, err = sys.MemoryFile("ssi-idle", unix.MFD_EXEC, sys.Idle()); err != nil {
		return nil, "", err
	}
	return f, pathOf(os.Getpid(), fmt.Sprint("fd/", f.Fd())), nil
}

// Restore makes p the process of a stream; it runs after p.Release. After an error p must be killed. Its descriptors 0
// to 2 take the place of what the old one shared with others (File.Stream).
func Restore(ctx context.Context, p *inject.Process, in *Reader, o Options) error {
	r := &restorer{Process: in.Process, Options: o, ctx: ctx, in: in, p: p, carried: map[uint32]bool{}, pipes: map[uint64][2]int{}}
	defer func() {
		for _, fd := range r.opened {
			_ = unix.Close(fd)
		}
	}()
	for _, step := range []func() error{
		r.checkMachine, r.findInodes, r.furnish, r.fill, r.setClocks, r.finishMemory, r.makeThreads, r.setLimits,
		r.setCredentials, // from here on it can do what it could before, and no more
		r.finishThreads, r.setSettings, r.finishFiles, r.setActions, r.setTimers, r.setPending, r.setRegisters,
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// furnish gives the process its mappings and descriptors. It gets each file as descriptor 0, which is free until the
// end.
func (r *restorer) furnish() error {
	var b inject.Batch
	if err := r.clearMemory(&b); err != nil {
		return err
	}
	if err := r.clearFiles(&b); err != nil {
		return err
	}
	if err := r.mapAreas(&b); err != nil {
		return err
	}
	if err := r.openFiles(&b); err != nil {
		return err
	}
	return r.p.Main().Hurry(&b)
}

// fill reads the rest of the stream.
func (r *restorer) fill() error {
	for {
		h, data, err := r.in.record(maxData)
		switch {
		case err != nil:
		case h.Of == ofEnd:
			return r.sealInodes()
		case h.Of == ofMemory:
			err = r.putPages(h.At, data)
		case r.carried[h.Of]:
			if n, werr := unix.Pwrite(r.found[h.Of-1], data, int64(h.At)); n != len(data) {
				err = fmt.Errorf("%s: %w", r.Inodes[h.Of-1].Path, cmp.Or(werr, error(unix.ENOSPC)))
			}
		default:
			err = fmt.Errorf("%w: a record of inode %d", ErrDamaged, h.Of)
		}
		if err = cmp.Or(err, context.Cause(r.ctx)); err != nil {
			return err
		}
	}
}

// keep has a descriptor closed in the end.
func (r *restorer) keep(fd int, err error) (int, error) {
	if err == nil {
		r.opened = append(r.opened, fd)
	}
	return fd, err
}

// lend has the process get a file of this one as descriptor 0.
func (r *restorer) lend(b *inject.Batch, fd int) {
	b.Try(unix.SYS_CLOSE, 0)
	b.Call("pass a file", unix.SYS_PIDFD_GETFD, r.tracer, fd, 0)
}
