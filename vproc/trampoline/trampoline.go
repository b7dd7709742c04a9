// Package trampoline lets a daemon start a command without waiting for a file system.
//
// The daemon creates the process with all of its attributes, but executes a trampoline: a minimal program in a memory
// file (sys.Trampoline). The trampoline enters the working directory and executes the command. Like a shell's child,
// it can wait indefinitely and receive signals, and it delays no other process.
//
// The package has no goroutines. A trampoline must never have a privilege that its command lacks.
package trampoline

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

const (
	// Name is the first argument of a trampoline. The command's arguments follow it.
	Name = "ssi-exec"
	// FD is the descriptor at which a process with only the standard streams gets its trampoline.
	FD = 3
)

// Trampoline is the program for one attempt to start a command.
type Trampoline struct {
	File *os.File // nil if there is none; the owner must close it
}

// New returns a trampoline for s, and the Spec that executes it. The process must get the file as descriptor fd. If
// control is not 0, the process also reports a failure to that descriptor, as a proc.MsgFailed.
func New(s *proc.Spec, fd, control int) (Trampoline, *proc.Spec, error) {
	const errnoSize = 4
	command := s.Command()
	program := (&sys.Trampoline{
		FD: fd, Dir: s.Dir, Files: command.Files, Searched: command.Searched, Shell: command.Shell,
		ReportFD: control, ReportTag: proc.MsgFailed,
		ChdirReport: (&proc.Failure{Op: "chdir", Path: s.Dir}).Append(nil)[errnoSize:],
		ExecReport:  command.NotFound().Append(nil)[errnoSize:],
	}).Program()
	if program == nil {
		return Trampoline{}, nil, errors.ErrUnsupported
	}
	f, err := sys.MemoryFile(Name, unix.MFD_EXEC|unix.MFD_ALLOW_SEALING, program)
	if err != nil {
		return Trampoline{}, nil, err
	}
	if _, err = f.Seek(sys.TrampolineNew, io.SeekStart); err == nil {
		_, err = unix.FcntlInt(f.Fd(), unix.F_ADD_SEALS, unix.F_SEAL_WRITE|unix.F_SEAL_GROW|unix.F_SEAL_SHRINK)
	}
	if err != nil {
		return Trampoline{}, nil, errors.Join(err, f.Close())
	}
	run := *s
	run.Argv, run.Path, run.Dir = append([]string{Name}, s.Argv...), proc.DescriptorPath(fd), "/"
	return Trampoline{f}, &run, nil
}

// Hold keeps the command from starting until decide is called or this process exits. After decide(false), it never
// starts. Hold fails if the command may have started already.
func (t Trampoline) Hold() (decide func(start bool), err error) {
	lock, err := os.Open(proc.DescriptorPath(int(t.File.Fd())))
	if err != nil {
		return nil, err
	}
	decide = func(start bool) { // these calls cannot fail on a memory file
		if !start {
			_, _ = t.File.Seek(sys.TrampolineCanceled, io.SeekStart)
		}
		_ = unix.Flock(int(lock.Fd()), unix.LOCK_UN) // a helper process may have a copy of the descriptor
		_ = lock.Close()
	}
	err = unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if err != nil || t.state() != sys.TrampolineNew {
		decide(true)
		return nil, errors.New("the command may have started")
	}
	return decide, nil
}

// Cancel prevents the start of the command, and reports whether it was in time.
func (t Trampoline) Cancel() bool {
	if decide, err := t.Hold(); err == nil {
		decide(false)
	}
	return t.Canceled()
}

// Canceled reports whether the start was prevented.
func (t Trampoline) Canceled() bool { return t.state() == sys.TrampolineCanceled }

// Failure returns why the command of s could not be executed, or nil. It is final once the process has exited.
func (t Trampoline) Failure(s *proc.Spec) *proc.Failure {
	state := t.state()
	switch errno := unix.Errno(state & 0xff); state &^ 0xff {
	case sys.TrampolineChdirFailed:
		return &proc.Failure{Op: "chdir", Path: s.Dir, Errno: errno}
	case sys.TrampolineExecFailed:
		return &proc.Failure{Op: "exec", Path: s.Command().Name, Errno: errno}
	}
	return nil
}

func (t Trampoline) state() int64 {
	state, err := t.File.Seek(0, io.SeekCurrent)
	if err != nil {
		return sys.TrampolineStarted
	}
	return state
}

// Runs reports whether a process is executing a trampoline.
func Runs(pid int) bool {
	exe, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
	return strings.HasPrefix(exe, "/memfd:"+Name+" ")
}
