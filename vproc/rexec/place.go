package rexec

import (
	"context"
	"errors"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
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

// capKill is CAP_KILL of capabilities(7).
const capKill = 5

// spawn creates the process, under the caller's PID if that can be.
func (c *command) spawn(ctx context.Context, spec *proc.Spec) (pid int32, pidfd *os.File, err error) {
	if spec.Place.PID != 0 && c.s.c.Places != nil {
		c.s.nodeLink.tellPlaced(spec.Place.PID, true) // before it can ask for anything
		c.family.Undo = image.InheritUndo(int(spec.Place.PID))
		pid, pidfd, err = c.create(ctx, spec)
		if err != nil {
			c.s.nodeLink.tellPlaced(spec.Place.PID, false)
		}
		if !isUnplaceable(err) {
			c.place = spec.Place
			c.f.closeControl() // it has no leader: a stand-in tells of it
			return pid, pidfd, err
		}
		c.s.log.Debug("a remote command gets a PID of this node", "op", "rexec", "peer", c.from,
			"pid", spec.Place.PID, "cause", err)
	}
	if err := c.f.unshareTerminal(); err != nil { // the command gets a session of its own
		return 0, nil, err
	}
	plain := *spec
	plain.Place = proc.Place{}
	if c.f.tty != nil {
		plain.Session, plain.Background = true, c.req.tty.Background
	}
	if c.from != 0 {
		return c.s.c.Guests.Spawn(ctx, &plain, c.f.child)
	}
	return c.s.c.Spawn.Spawn(ctx, &plain, c.f.child)
}

// create has the process made in its place. A tty that it cannot have, as its session has one
// of another user here, it does without.
func (c *command) create(ctx context.Context, spec *proc.Spec) (pid int32, pidfd *os.File, err error) {
	if t := c.f.tty; t != nil {
		with := *spec
		with.Session, with.Background = true, c.req.tty.Background
		pid, pidfd, err = c.s.c.Places.Create(ctx, &with, c.family, append(c.f.child[:3:3], t.slave))
		if !isUnplaceable(err) {
			return pid, pidfd, err
		}
	}
	files := c.f.child[:3:3]
	if c.f.term != nil && spec.Place.Session != spec.Place.PID { // standard error may be something else
		files = append(files, files[0])
	}
	return c.s.c.Places.Create(ctx, spec, c.family, files)
}

// isUnplaceable reports whether nothing was made because the place cannot be had.
func isUnplaceable(err error) bool {
	var u *standin.Unplaceable
	return errors.As(err, &u)
}

// ofJob reports whether a signal is for a whole process group.
func ofJob(info *sys.Siginfo) bool { return info.Code == sys.CodeKernel || info.Code == siHangUp }

// inform passes on a signal that the caller got.
func (c *command) inform(info *sys.Siginfo) {
	switch job := ofJob(info); {
	case c.place.PID == 0:
		c.signal(info.Signal)
	case job && info.Signal == unix.SIGWINCH && c.inFront(): // its terminal, which has the new size, told it
	case job && c.s.procs.represents(c):
		c.s.callers.signalJob(c, info.Signal)
	case job, c.moved.Load() != nil: // all members here got it by another one
	case info.Code < 0 && info.Code != siTKill:
		c.queue(info)
	default:
		c.p.sendAs(info)
	}
}

// signalJob sends a signal of the terminal of a command's caller to its process group. Surrogates in that do not send
// it back to the node of that caller.
func (d *callerHost) signalJob(c *command, sig unix.Signal) {
	d.mu.Lock()
	for _, h := range d.held {
		if own, _ := proc.RelativesOf(h.PID); own.Group == c.place.Group && h.placedOn(c.from) {
			h.echoes.Or(1 << (sig - 1))
		}
	}
	d.mu.Unlock()
	_ = unix.Kill(-int(c.place.Group), sig)
}

// inFront reports whether the terminal of a placed command is its process group's.
func (c *command) inFront() bool {
	f := c.f.terminal()
	if f == nil {
		return false
	}
	group, err := pty.ForegroundGroup(f)
	return err == nil && group == int(c.place.Group)
}

// siTKill is SI_TKILL of sigaction(2).
const siTKill = -6

func (p *process) sendInfo(info *sys.Siginfo) error {
	return sys.Control(p.pidfd, func(fd int) error { return sys.SendInfo(fd, info) })
}

// sendAs sends a signal by kill(2), or tgkill(2), of the process that info names; if
// its PID is in use here, of one with another.
func (p *process) sendAs(info *sys.Siginfo) {
	_ = sys.Control(p.pidfd, func(fd int) error {
		who := sys.Identity{PID: int(info.PID), UID: info.UID, EUID: info.UID, Caps: 1 << capKill}
		kill := []sys.Call{{Nr: unix.SYS_PIDFD_SEND_SIGNAL, Args: [6]uint64{uint64(fd), uint64(info.Signal)}}}
		if info.Code == siTKill && p.alive() { // and not reaped before its end is reported
			kill[0] = sys.Call{Nr: unix.SYS_TGKILL, Args: [6]uint64{uint64(p.pid), uint64(p.pid), uint64(info.Signal)}}
		}
		if err := sys.Deputize(who, kill); err != nil || kill[0].Errno() != 0 {
			return unix.PidfdSendSignal(fd, info.Signal, nil, 0)
		}
		return nil
	})
}

// front gives the terminal of a placed command to its process group or takes it.
// What the command itself made the foreground, as a shell does with its jobs, stays that.
func (c *command) front(background bool) {
	group := c.place.Session
	if background && c.f.user.displaced() {
		return
	} else if !background {
		group = c.f.user.comeForth()
		if has, err := pty.ForegroundGroup(c.f.terminal()); group == 0 && err == nil && has != int(c.place.Session) {
			return
		}
		if group == 0 || group == c.place.Session {
			group = c.place.Group
		}
	}
	if err := c.s.c.Places.Foreground(c.place.Session, group); err != nil {
		c.s.log.Debug("foreground of a terminal", "op", "rexec", "pid", c.p.pid, "err", err)
	}
}

// killed kills a placed command as its surrogate was. What has its terminal is hung up,
// as the leader of the session would do by its end: the leader here is a stand-in, and
// stays.
func (c *command) killed() {
	group := 0
	if f := c.f.terminal(); f != nil && !c.f.user.displaced() {
		group, _ = pty.ForegroundGroup(f) // before the end of the command closes it
	}
	_ = c.p.send(unix.SIGKILL, 0)
	if group > 1 && group != int(c.place.Session) {
		_ = unix.Kill(-group, unix.SIGHUP)
		_ = unix.Kill(-group, unix.SIGCONT)
	}
}

// placeOf is where the caller pid stands, if a command on another node can take its
// place: it is in the process space, and all that must be known there has a number
// of the cluster. Otherwise it is none.
func placeOf(pid int32, own *proc.Relatives) (p proc.Place) {
	if !inCluster(pid) || !inCluster(own.Group) || !inCluster(own.Session) {
		return proc.Place{}
	}
	p = proc.Place{PID: pid, Parent: own.Parent, Group: own.Group, Session: own.Session}
	parent, ok := proc.RelativesOf(own.Parent)
	if !ok || !inCluster(own.Parent) {
		p.Parent = 1
	} else {
		p.ParentGroup, p.ParentSession = parent.Group, parent.Session
	}
	switch own.Group {
	case pid:
		p.GroupParent = own.Parent
	case own.Parent:
		p.GroupParent = parent.Parent
	default:
		leader, _ := proc.RelativesOf(own.Group)
		p.GroupParent = leader.Parent
	}
	return p
}

func inCluster(pid int32) bool { return pid > 0 && id.PID(pid).Home() != 0 }

// inProcessSpace reports whether a caller descends from the role spawn: it has the
// filter of the gate, and a view of its own.
func inProcessSpace(p *api.Peer) bool {
	if p.Privileges.Filters == 0 {
		return false
	}
	view, err := os.Readlink("/proc/" + strconv.Itoa(int(p.PID)) + "/ns/mnt")
	if err != nil {
		return false
	}
	own, err := os.Readlink("/proc/self/ns/mnt")
	return err == nil && view != own
}

// ignoredBy is which signals the caller ignores, as it was started with them. Go
// programs do not keep that of SIGQUIT, which shells ignore with SIGINT for what
// they run in the background.
func ignoredBy(call *api.Call) uint64 {
	b, err := proc.File(int(call.Peer.PID), "status")
	if err != nil {
		return 0
	}
	v, err := strconv.ParseUint(string(proc.Field(b, "SigIgn")), 16, 64)
	if err != nil {
		return 0
	}
	const hup, interrupt, quit = 1 << (unix.SIGHUP - 1), 1 << (unix.SIGINT - 1), 1 << (unix.SIGQUIT - 1)
	v &= hup | interrupt | 1<<(SIGMIGRATE-1)
	if v&interrupt != 0 {
		v |= quit
	}
	return v
}
