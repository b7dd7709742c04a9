package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/inspect"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
	"ssi/vproc/postcopy"
	"ssi/vproc/usage"
)

// stopTime is how long a process may take to stop.
const stopTime = 5 * time.Second

// Seize is inject.Seize within stopTime.
func Seize(ctx context.Context, pid int, told func()) (*inject.Process, error) {
	defer usage.Spare(ctx, pid)()
	ctx, cancel := context.WithTimeout(ctx, stopTime)
	defer cancel()
	return inject.Seize(ctx, pid, told)
}

// Checkpoint stops a process, which must be confined by no more than this one, and calls save. The process goes on
// then; with kill it ends instead, unless something has failed.
func Checkpoint(ctx context.Context, pid int, kill bool, save func(*Snapshot) error) error {
	own, err := proc.PrivilegesOf(os.Getpid())
	spared := usage.Spare(ctx, pid)
	err = cmp.Or(err, Unfit(pid, own.Filters))
	if spared(); err != nil {
		return err
	}
	postcopy.Await(ctx, pid)
	ours, _ := os.Readlink("/proc/self/ns/mnt")
	if its, _ := os.Readlink(pathOf(pid, "ns/mnt")); its != ours && !ofContext(pid) {
		return errors.New("it is in a different mount namespace from this command")
	}
	h, err := NewHost()
	if err != nil {
		return err
	}
	inspector, _ := inspect.Load() // it is optional
	defer inspector.Close()
	survey := h.Survey(pid, inspector)
	defer survey.Close()
	return sys.OnThread(func() error {
		p, err := Seize(ctx, pid, nil)
		if err != nil {
			return err
		}
		s, err := Take(p, survey, own.Filters, Leaving{})
		if err == nil {
			defer s.Close()
			err = cmp.Or(CheckNoUndo(p), s.PrepareRestart())
		}
		if err == nil {
			err = save(s)
		}
		if err == nil && kill {
			p.Kill()
			return nil
		}
		return cmp.Or(err, p.Release())
	})
}

// Save writes a whole stream.
func (s *Snapshot) Save(to io.Writer) error {
	w, err := WriteHead(to, s.Process)
	if err != nil {
		return err
	}
	return s.Write(w, nil)
}

// Restart makes the process of a stream a child of the calling thread, with these standard streams. The caller waits
// for it. warn is Restorer.Warn.
func Restart(ctx context.Context, in *Reader, streams [3]int, warn func(string)) error {
	program, path, err := IdleProgram("ssi-idle")
	if err != nil {
		return err
	}
	defer func() { _ = program.Close() }()
	pid, pidfd, err := sys.Start(&sys.Program{File: path, Argv: []string{"restart"}, Files: streams[:],
		PID: in.Process.PID()})
	if errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("its PID, %d, is in use; check whether the process is still running", in.Process.PID())
	}
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(pidfd) }()
	if err = sys.OnThread(func() error {
		p, err := Seize(ctx, pid, nil)
		if err != nil {
			return err
		}
		if err := restore(ctx, p, in, warn); err != nil {
			p.Kill()
			return err
		}
		return p.Release()
	}); err != nil {
		_ = unix.PidfdSendSignal(pidfd, unix.SIGKILL, nil, 0)
		_ = unix.Waitid(unix.P_PIDFD, pidfd, nil, unix.WEXITED, nil)
	}
	return err
}

func restore(ctx context.Context, p *inject.Process, in *Reader, warn func(string)) error {
	h, err := NewHost()
	if err != nil {
		return err
	}
	r, err := h.Prepare(ctx, p.PID, in, nil)
	if err != nil {
		return err
	}
	defer r.Close()
	r.Warn = warn
	return r.Restore(p)
}
