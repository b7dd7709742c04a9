package rexec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/standin"
)

// openSurrogate sets in.p on the home node.
func (in *incoming) openSurrogate() error {
	pid := in.req.Spec.Place.PID
	pidfd, err := in.req.Session.Open()
	if err != nil || in.req.Session.Caller != pid {
		return fmt.Errorf("prepare the surrogate: %w", cmp.Or(err, error(unix.ESRCH)))
	}
	in.p = newProcess(pid, os.NewFile(uintptr(pidfd), "pidfd"))
	return nil
}

func (in *incoming) PrepareSurrogate(dump *image.Process) (cleanup func(), err error) {
	runner, pid := in.runner, in.req.Spec.Place.PID
	if in.p == nil { // otherwise the previous rexecd has made these checks
		if err := cmp.Or(in.openSurrogate(), runner.callers.checkCallerUnlocked(pid)); err != nil {
			return nil, err
		} else if in.hostedCaller() == nil { // it would not survive a crash of rexecd
			return nil, errors.New("rexecd could not take over its caller when it started")
		}
	}
	idle, remove, err := runner.programs.installIdle(int(pid))
	if err != nil {
		return nil, err
	}
	if err := in.mirrorRemoteChildren(dump); err != nil {
		remove()
		return nil, err
	}
	in.idle = idle
	return remove, nil
}

// hostedCaller returns the caller that rexecd runs for the surrogate, or nil.
func (in *incoming) hostedCaller() *hostedCaller {
	if h := in.runner.callers.lookup(in.p.pid); h != nil && h.surrogate() != nil {
		return h
	}
	return nil
}

func (in *incoming) ReleaseSurrogate() (streams []*os.File, done func()) {
	h := in.hostedCaller()
	if h == nil {
		return nil, func() {}
	}
	h.release()
	h.wmu.Lock()
	defer h.wmu.Unlock()
	in.caught = h.migration.signals
	return h.files[:], h.drop
}

func (in *incoming) ReplaceSurrogate(children []*image.Child, streams []*os.File, bind bool,
	restore func(*inject.Process) error) error {
	runner, pid := in.runner, in.p.pid
	err := sys.OnThread(func() error {
		p, err := image.Seize(runner.ctx, int(pid), nil)
		if err != nil {
			return err
		}
		if bind {
			p.Bind()
		}
		if err := in.resetSurrogate(p, streams, children); err != nil {
			p.Kill()
			return err
		}
		in.queueCaught()
		return restore(p)
	})
	if err != nil {
		runner.log.Error("cannot restore a process on its home node; killing it",
			"op", "migrate", "pid", pid, "err", err)
		_ = in.p.send(unix.SIGKILL, 0)
	}
	return err
}

// mirrorRemoteChildren gives the surrogate mirrors of the live children that were created on other nodes.
func (in *incoming) mirrorRemoteChildren(p *image.Process) error {
	var remote standin.Family
	for _, c := range p.Children {
		if c.Status == nil && !in.runner.isHome(c.Pid) && !p.DryRun {
			remote.Children = append(remote.Children, proc.Place{PID: c.Pid})
		}
	}
	return in.runner.c.Places.Claim(in.req.Spec.Place, remote)
}

// dropReaped ends and reaps the intermediate surrogates of children that the process has already reaped on another
// node. They were never notified. p is the frozen surrogate.
func (in *incoming) dropReaped(p *inject.Process, children []*image.Child) error {
	var b inject.Batch
	some := false
	for _, pid := range proc.Children(int32(p.PID)) {
		if !slices.ContainsFunc(children, func(c *image.Child) bool { return c.Pid == pid }) {
			in.runner.intermediates.with(pid, func(r *intermediate) {
				in.runner.intermediates.end(r, unix.WaitStatus(unix.SIGKILL))
				b.Try(unix.SYS_WAIT4, pid, 0, unix.WNOHANG, 0)
				some = true
			})
		}
	}
	if !some {
		return nil
	}
	return p.Main().Run(&b)
}

// resetSurrogate turns a frozen surrogate into an idle root process, and gives back its standard streams and terminal
// modes.
func (in *incoming) resetSurrogate(p *inject.Process, streams []*os.File, children []*image.Child) error {
	if err := becomeRoot(p, in.idle, in.req.Name(), streams); err != nil {
		return err
	}
	if err := in.dropReaped(p, children); err != nil {
		return err
	}
	if in.req.Term != nil { // the caller has put the terminal in raw mode
		fd, err := p.File(0)
		if err != nil {
			return err
		}
		if modes, err := unix.IoctlGetTermios(fd, unix.TCGETS); err == nil && in.req.Files&protocol.Background == 0 {
			_ = unix.IoctlSetTermios(fd, unix.TCSETS, protocol.Termios(*modes, in.req.Term))
		}
		_ = unix.Close(fd)
	}
	return nil
}

// queueCaught makes the signals that the surrogate caught pending again, before the process is restored. Those that
// would disturb the restore are left to forwardSignals.
func (in *incoming) queueCaught() {
	in.caught = slices.DeleteFunc(in.caught, func(data []byte) bool {
		if info, ok := protocol.DecodeInfo(data); ok && (info.Signal == unix.SIGSTOP || info.Signal == unix.SIGTRAP) {
			return false
		}
		in.Signal(data)
		return true
	})
}

// forwardSignals delivers the remaining signals to a process that has returned home. The link has those that a
// previous rexecd has sent.
func (in *incoming) forwardSignals() {
	for _, data := range in.caught {
		in.Signal(data)
	}
	// The caller has ended and will not reconnect. A read deadline does not run while the link is disconnected.
	defer time.AfterFunc(protocol.CloseTimeout, func() { _ = in.conn.Close() }).Stop()
	defer context.AfterFunc(in.runner.ctx, func() { _ = in.conn.Close() })()
	for {
		k, data, err := in.conn.next()
		if err != nil {
			return
		}
		if k == protocol.KindInfo {
			in.Signal(data)
		}
	}
}
