package inject

import (
	"bytes"
	"cmp"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Exec has the process execute a program, which is all or nothing. If that fails it is as it was. Else it stands
// before its first instruction, and all that is left to do with it is Detach, or Reopen.
func (p *Process) Exec(path string, argv, env []string) error {
	t := p.Main()
	if err := t.tracee().SetOptionsUnfiltered(p.options() | unix.PTRACE_O_TRACEEXEC); err != nil {
		return err
	}
	var b Batch
	list := func(texts []string) Pointer {
		var words []any
		for _, text := range texts {
			words = append(words, text)
		}
		return b.Words(append(words, 0)...)
	}
	b.Call("execute "+path, unix.SYS_EXECVE, path, list(argv), list(env))
	defer p.borrowStack(len(b.data))()
	done := false
	err := t.run(&b, func() (err error) {
		if err = t.oneByOne(&b); err == nil {
			t.Registers, err = t.tracee().Registers()
			t.Mask, p.parkAt, done = ^uint64(0), 0, true
		}
		return err
	})
	if !done {
		return err
	}
	_, _ = p.Memory.Close(), unix.Close(p.pidfd)
	return nil
}

// borrowStack makes the unused end of the main stack the memory for size bytes of arguments, which saves the two stops
// of an mmap(2). It does so only after SeizeForExec, because a migration still reads the memory after Exec.
func (p *Process) borrowStack(size int) (giveBack func()) {
	const margin = 4096 // more than the red zone
	start, _, found := p.area("[stack]")
	if sp := p.Main().Registers.SP; !p.forExec || !found || p.room > 0 || size > margin ||
		sp >= start && sp < start+2*margin {
		return func() {}
	}
	was := make([]byte, size)
	if _, err := p.Memory.ReadAt(was, int64(start)); err != nil || bytes.Count(was, []byte{0}) != size {
		return func() {}
	}
	p.scratch, p.room = start, size
	return func() {
		p.scratch, p.room = 0, 0
		_, _ = p.Memory.WriteAt(was, int64(start)) // it is closed after a successful Exec
	}
}

// Reopen lets the program of Exec make calls, as if it had just been seized.
func (p *Process) Reopen() (err error) {
	main := p.Main()
	*p = Process{PID: p.PID, bound: p.bound, Threads: []*Thread{main}, heard: map[int]unix.WaitStatus{}}
	main.Rseq, main.status = Rseq{}, nil
	if p.pidfd, err = unix.PidfdOpen(p.PID, 0); err != nil {
		return err
	}
	return p.open()
}

// Detach lets the program of Exec run. All its signals are blocked.
func (p *Process) Detach() error { return unix.PtraceDetach(p.PID) }

// Give replaces all descriptors of a root process with files of this process. It does nothing without files.
func (p *Process) Give(files []*os.File) error {
	if len(files) == 0 {
		return nil
	}
	var b Batch
	b.Call("close", unix.SYS_CLOSE_RANGE, 0, ^uint32(0), 0)
	b.Call("pidfd_open", unix.SYS_PIDFD_OPEN, os.Getpid(), 0)
	b.Call("dup3", unix.SYS_DUP3, 0, len(files), 0)
	b.Call("close", unix.SYS_CLOSE, 0)
	for i, f := range files {
		if err := sys.Control(f, func(fd int) error {
			b.Call("pass a file", unix.SYS_PIDFD_GETFD, len(files), fd, 0)
			b.Call("fcntl", unix.SYS_FCNTL, i, unix.F_SETFD, 0)
			return nil
		}); err != nil {
			return err
		}
	}
	b.Call("close", unix.SYS_CLOSE, len(files))
	return p.Main().Run(&b)
}

// Bind makes the process die with its tracer, until Unbind, Release or Detach.
func (p *Process) Bind() {
	p.bound = true
	_ = p.Main().tracee().SetOptionsUnfiltered(p.options()) // fails only if the process was killed
}

// Unbind lets the process outlive its tracer.
func (p *Process) Unbind() (err error) {
	p.bound = false
	for _, t := range p.Threads {
		err = cmp.Or(err, t.tracee().SetOptionsUnfiltered(p.options()))
	}
	return err
}
