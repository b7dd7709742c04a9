package rexec

import (
	"context"
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/pty"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/standin"
)

// Places creates processes under the PID that their surrogate has at home, with the
// parent, process group and session that it has there (vproc/standin.Maker).
type Places interface {
	// Create creates a process in its Spec.Place. If that cannot be had, nothing was
	// made and the error is a *standin.Unplaceable.
	Create(ctx context.Context, s *proc.Spec, f standin.Family,
		files []*os.File) (pid int32, pidfd *os.File, err error)
	// Mirror has what stands for a child that a process has left behind do what that has.
	Mirror(parent, pid int32, ws unix.WaitStatus) error
	// Mirrors reports whether a process is such.
	Mirrors(pid int32) bool
	// MirrorsOf is those of the children of a process.
	MirrorsOf(parent int32) []int32
	// Yield leaves one to the caller, and reports whether it was there.
	Yield(parent, pid int32) bool
	// Stands reports whether a process is a stand-in, or a mirror.
	Stands(pid int32) bool
	// Claim and Placed are Create for a process that is made in its surrogate: before that, and when it is done.
	Claim(p proc.Place, f standin.Family) error
	Placed(p proc.Place)
	// Foreground makes group the foreground of the terminal of a session.
	Foreground(session, group int32) error
	// Gone is told that a process at home has ended which may be a parent or leader here.
	Gone(pid int32)
	// InUse reports whether a process needs a stand-in.
	InUse() bool
	// Release is told that a process has ended.
	Release(pid int32)
}

// spawn creates the process, under the caller's PID if that can be.
func (c *command) spawn(ctx context.Context, spec *proc.Spec) (pid int32, pidfd *os.File, err error) {
	if spec.Place.PID != 0 && c.runner.c.Places != nil {
		c.runner.nodeLink.setPlaced(spec.Place.PID, true) // before it can ask for anything
		c.family.Undo = image.InheritUndo(int(spec.Place.PID))
		pid, pidfd, err = c.create(ctx, spec)
		if err != nil {
			c.runner.nodeLink.setPlaced(spec.Place.PID, false)
		}
		if !isUnplaceable(err) {
			c.identity = spec.Place
			c.io.CloseControl() // it has no leader: a stand-in tells of it
			return pid, pidfd, err
		}
		c.runner.log.Debug("a remote command gets a PID of this node", "op", "rexec", "peer", c.from,
			"pid", spec.Place.PID, "cause", err)
	}
	if err := c.io.UnshareTerminal(); err != nil { // the command gets a session of its own
		return 0, nil, err
	}
	plain := *spec
	plain.Place = proc.Place{}
	if c.io.TTY != nil {
		plain.Session, plain.Background = true, c.req.TTY.Background
	}
	if c.from != 0 {
		return c.runner.c.Guests.Spawn(ctx, &plain, c.io.Child)
	}
	return c.runner.c.Spawn.Spawn(ctx, &plain, c.io.Child)
}

// create has the process made in its place. A tty that it cannot have, as its session has one
// of another user here, it does without.
func (c *command) create(ctx context.Context, spec *proc.Spec) (pid int32, pidfd *os.File, err error) {
	if t := c.io.TTY; t != nil {
		with := *spec
		with.Session, with.Background = true, c.req.TTY.Background
		pid, pidfd, err = c.runner.c.Places.Create(ctx, &with, c.family, append(c.io.Child[:3:3], t.Slave))
		if !isUnplaceable(err) {
			return pid, pidfd, err
		}
	}
	files := c.io.Child[:3:3]
	if c.io.Term != nil && spec.Place.Session != spec.Place.PID { // standard error may be something else
		files = append(files, files[0])
	}
	return c.runner.c.Places.Create(ctx, spec, c.family, files)
}

// isUnplaceable reports whether nothing was made because the place cannot be had.
func isUnplaceable(err error) bool {
	var u *standin.Unplaceable
	return errors.As(err, &u)
}

// ofJob reports whether a signal is for a whole process group.
func isJobSignal(info *sys.Siginfo) bool { return info.Code == sys.CodeKernel || info.Code == siHangUp }

// inform passes on a signal that the caller got.
func (c *command) deliverSignal(info *sys.Siginfo) {
	switch job := isJobSignal(info); {
	case c.identity.PID == 0:
		c.signal(info.Signal)
	case job && info.Signal == unix.SIGWINCH && c.inForeground(): // its terminal, which has the new size, told it
	case job && c.runner.procs.represents(c):
		c.runner.callers.signalJob(c, info.Signal)
	case job, c.migrated.Load() != nil: // all members here got it by another one
	case info.Code < 0 && info.Code != siTKill:
		c.queueSignal(info)
	default:
		c.p.sendAs(info)
	}
}

// inFront reports whether the terminal of a placed command is its process group's.
func (c *command) inForeground() bool {
	f := c.io.Terminal()
	if f == nil {
		return false
	}
	group, err := pty.ForegroundGroup(f)
	return err == nil && group == int(c.identity.Group)
}

// front gives the terminal of a placed command to its process group or takes it.
// What the command itself made the foreground, as a shell does with its jobs, stays that.
func (c *command) setBackground(background bool) {
	group := c.identity.Session
	if background && c.io.User.Displaced() {
		return
	} else if !background {
		group = c.io.User.Activate()
		if has, err := pty.ForegroundGroup(c.io.Terminal()); group == 0 && err == nil && has != int(c.identity.Session) {
			return
		}
		if group == 0 || group == c.identity.Session {
			group = c.identity.Group
		}
	}
	if err := c.runner.c.Places.Foreground(c.identity.Session, group); err != nil {
		c.runner.log.Debug("foreground of a terminal", "op", "rexec", "pid", c.p.pid, "err", err)
	}
}

// killed kills a placed command as its surrogate was. What has its terminal is hung up,
// as the leader of the session would do by its end: the leader here is a stand-in, and
// stays.
func (c *command) killWithCaller() {
	group := 0
	if f := c.io.Terminal(); f != nil && !c.io.User.Displaced() {
		group, _ = pty.ForegroundGroup(f) // before the end of the command closes it
	}
	_ = c.p.send(unix.SIGKILL, 0)
	if group > 1 && group != int(c.identity.Session) {
		_ = unix.Kill(-group, unix.SIGHUP)
		_ = unix.Kill(-group, unix.SIGCONT)
	}
}
