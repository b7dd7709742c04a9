package inject

import (
	"context"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Exec has the process execute a program, which is all or nothing. If that fails it is as it was. Else it stands
// before its first instruction, and all that is left to do with it is Intercept, or Reopen.
func (p *Process) Exec(path string, argv, env []string) error {
	t := p.Main()
	if err := t.setOptions(unix.PTRACE_O_TRACEEXEC | unix.PTRACE_O_TRACECLONE); err != nil {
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
	done := false
	err := t.run(&b, func() (err error) {
		if err = t.oneByOne(&b); err == nil {
			t.Registers, err = t.registers()
			t.Mask, done = 0, true
		}
		return err
	})
	if !done {
		return err
	}
	_, _ = p.Memory.Close(), unix.Close(p.pidfd)
	return nil
}

// Reopen lets the program of Exec make calls, as if it had just been seized.
func (p *Process) Reopen() (err error) {
	main := p.Main()
	*p = Process{PID: p.PID, Threads: []*Thread{main}, heard: map[int]unix.WaitStatus{}}
	main.Rseq = Rseq{}
	if p.pidfd, err = unix.PidfdOpen(p.PID, 0); err != nil {
		return err
	}
	return p.open()
}

// Intercept lets the program of Exec run, and gives caught the siginfo_t of each signal instead of it, until that
// returns false. It gets the SIGURG by which the runtime of Go stops its own threads. The process is free when the
// calling thread has ended.
func (p *Process) Intercept(ctx context.Context, caught func(info []byte) bool) error {
	for tid, pass := p.PID, 0; ctx.Err() == nil; {
		if tid > 0 {
			_ = unix.PtraceCont(tid, pass) // unless it has ended
		} else {
			nap()
		}
		var ws unix.WaitStatus
		var err error
		if tid, err = unix.Wait4(-1, &ws, unix.WNOHANG|traced, nil); err != nil {
			return ErrEnded
		}
		if pass = 0; tid == 0 || !ws.Stopped() || ws>>16 != 0 {
			continue
		}
		if ws.StopSignal() == unix.SIGURG {
			pass = int(unix.SIGURG)
			continue
		}
		info := make([]byte, sys.SiginfoSize)
		if _, err := sys.Ptrace(unix.PTRACE_GETSIGINFO, tid, 0, info); err == nil && !caught(info) {
			return unix.PtraceDetach(tid)
		}
	}
	return context.Cause(ctx)
}
