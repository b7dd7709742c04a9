package rexec

import (
	"context"
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/proc"
	"ssi/internal/pty"
	"ssi/internal/sys"
	"ssi/vproc/internal/poll"
	"ssi/vproc/standin"
)

// Places creates processes with the PID, parent, process group and session of their surrogates. standin.Maker
// implements it.
type Places interface {
	// Create creates a process with the identity s.Place. If that is unavailable, it creates nothing and returns a
	// *standin.Unplaceable.
	Create(ctx context.Context, s *proc.Spec, f standin.Family,
		files []*os.File) (pid int32, pidfd *os.File, err error)
	// Mirror makes the mirror of a remote child stop, continue or exit as the child did.
	Mirror(parent, pid int32, ws unix.WaitStatus) error
	// Mirrors reports whether a process is a mirror.
	Mirrors(pid int32) bool
	// MirrorsOf returns the mirrors among a process's children.
	MirrorsOf(parent int32) []int32
	// Yield transfers ownership of a mirror to the caller, and reports whether the mirror existed.
	Yield(parent, pid int32) bool
	// Stands reports whether a process is a placeholder or a mirror.
	Stands(pid int32) bool
	// Claim and Placed replace Create for a process that is restored into its surrogate. They are called before and
	// after, respectively.
	Claim(p proc.Place, f standin.Family) error
	Placed(p proc.Place)
	// CreateJob creates the placeholders from which Create makes the members of a job. EndJob must follow.
	CreateJob(ctx context.Context, members []standin.Member) error
	EndJob(members []standin.Member)
	// Unload removes a template from the placeholders that still have it.
	Unload(t *standin.Template)
	// Reserve holds an ID with a placeholder until Unreserve. YieldReserved is like Yield for that placeholder.
	Reserve(ctx context.Context, pid int32) error
	// ReserveID is like Reserve, but no process has the ID as its PID.
	ReserveID(ctx context.Context, pid int32) error
	Unreserve(pid int32)
	YieldReserved(pid int32) bool
	// Tidy ends the placeholders that nothing needs, and waits until their IDs are free.
	Tidy()
	// Foreground makes group the foreground of the terminal of a session.
	Foreground(session, group int32) error
	// Gone reports that a process, which may be a parent or leader here, has exited on its home node.
	Gone(pid int32)
	// InUse reports whether any process needs a placeholder.
	InUse() bool
	// Started reports whether the previous rexecd let a new process execute its program. It must precede Adopt.
	Started(pid int32) bool
	// Adopt takes over the placeholders that the previous rexecd's processes need. Start must follow.
	Adopt([]standin.Survivor)
	Start()
	// Release reports that a process has exited here.
	Release(pid int32)
}

// create creates the process with the caller's identity. It omits the controlling terminal if the session already has
// one here that belongs to another user.
func (c *command) create(ctx context.Context, spec *proc.Spec, program *os.File) (pid int32, pidfd *os.File,
	err error) {
	c.family.Program = program
	if t := c.io.TTY; t != nil {
		with := *spec
		with.Session, with.Background = true, c.req.TTY.Background
		pid, pidfd, err = c.runner.c.Places.Create(ctx, &with, c.family, append(c.io.Child[:3:3], t.Slave))
		if !isUnplaceable(err) {
			return pid, pidfd, err
		}
		c.cancelJournal()
	}
	files := c.io.Child[:3:3]
	if c.io.Term != nil { // stderr may be redirected
		files = append(files, files[0])
	}
	return c.runner.c.Places.Create(ctx, spec, c.family, files)
}

// wasFenced reports whether the node has killed its guests since the command was admitted. The caller may then have
// been told that the command is dead.
func (c *command) wasFenced() bool {
	c.runner.mu.Lock()
	defer c.runner.mu.Unlock()
	return c.from != 0 && c.runner.fenced != "" || poll.Closed(c.failed) && c.failure.Err.Kind == errno.Fenced
}

// killIfFenced kills a process that was created too late to be killed with the other guests.
func (c *command) killIfFenced(pidfd *os.File) {
	if c.wasFenced() {
		newProcess(0, pidfd).kill()
	}
}

// isUnplaceable reports whether err means that the identity is unavailable and nothing was created.
func isUnplaceable(err error) bool {
	var u *standin.Unplaceable
	return errors.As(err, &u)
}

// isJobSignal reports whether a signal is for a whole process group.
func isJobSignal(info *sys.Siginfo) bool { return info.Code == sys.CodeKernel || info.Code == siHangUp }

// deliverSignal delivers a signal that the caller received.
func (c *command) deliverSignal(info *sys.Siginfo) {
	switch job := isJobSignal(info); {
	case c.identity.PID == 0:
		c.signal(info.Signal)
	case job && info.Signal == unix.SIGWINCH && c.inForeground(): // resizing the terminal sent it
	case job && c.runner.procs.represents(c):
		if !c.signalOwnJob(info) {
			c.runner.callers.signalJob(c, info.Signal)
		}
	case job, c.migrated.Load() != nil: // another command delivers it to the group
	case info.Code < 0 && info.Code != siTKill:
		c.queueSignal(info)
	default:
		c.p.sendAsOnce(c.journal.ForFrame(), info)
	}
}

// signalOwnJob delivers the signal of a terminal key if the command has given its terminal to another process group,
// as a shell does, and reports whether it has. The caller's terminal still has the command's group in the foreground.
func (c *command) signalOwnJob(info *sys.Siginfo) bool {
	f := c.io.Terminal()
	if f == nil || info.Code != sys.CodeKernel || c.io.User.Displaced() ||
		info.Signal != unix.SIGINT && info.Signal != unix.SIGQUIT && info.Signal != unix.SIGTSTP {
		return false
	}
	group, err := pty.ForegroundGroup(f)
	if err != nil || group <= 0 || group == int(c.identity.Group) || group == int(c.identity.Session) {
		return false
	}
	// Unlike kill(2), TIOCSIG sends the signal as the kernel, so surrogates in the group pass it on to their jobs.
	_ = sys.Control(f, func(fd int) error { // fails only after a hangup
		_, err := c.journal.ForFrame()(sys.Identity{Self: true},
			sys.Call{Nr: unix.SYS_IOCTL, Args: [6]uint64{uint64(fd), unix.TIOCSIG, uint64(info.Signal)}})
		return err
	})
	return true
}

// inForeground reports whether a placed command's process group is in the foreground of its terminal.
func (c *command) inForeground() bool {
	f := c.io.Terminal()
	if f == nil {
		return false
	}
	group, err := pty.ForegroundGroup(f)
	return err == nil && group == int(c.identity.Group)
}

// setBackground moves a placed command to the background or foreground. It preserves a foreground group that the
// command chose itself, as a shell does.
func (c *command) setBackground(background bool) {
	group := c.identity.Session
	if background && c.io.User.Displaced() {
		return
	} else if !background {
		group = c.io.User.Activate()
		if has, err := pty.ForegroundGroup(c.io.Terminal()); group == 0 && err == nil &&
			has != int(c.identity.Session) {
			return
		}
		if group == 0 || group == c.identity.Session {
			group = c.identity.Group
		}
	}
	if err := c.runner.c.Places.Foreground(c.identity.Session, group); err != nil {
		c.runner.log.Debug("cannot set the terminal's foreground process group",
			"op", "rexec", "pid", c.p.pid, "err", err)
	}
}

// killWithCaller kills a placed command whose surrogate was killed. It also hangs up the terminal's foreground group,
// as the exit of a session leader would; the leader here is a placeholder and does not exit.
func (c *command) killWithCaller() {
	group := 0
	if f := c.io.Terminal(); f != nil && !c.io.User.Displaced() {
		group, _ = pty.ForegroundGroup(f) // before the command's exit closes the terminal
	}
	_ = c.p.send(unix.SIGKILL, 0)
	if group > 1 && group != int(c.identity.Session) {
		_ = unix.Kill(-group, unix.SIGHUP)
		_ = unix.Kill(-group, unix.SIGCONT)
	}
}
