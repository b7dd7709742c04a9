package standin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// Family is who else belongs to a process that has moved here.
type Family struct {
	// Ancestors get stand-ins that have their Whole places, the eldest first: so they can follow.
	Ancestors []proc.Place
	// Children get mirrors, unless they are here: stand-ins that end, stop and go on when Mirror says so.
	Children []proc.Place
	// Job means that CreateJob has created the process's placeholder, and those of its relatives.
	Job bool
	// Program is the file that the process executes, in the root directory. It must be in memory, because the Maker
	// waits for the execution. It stays open as trampoline.FD if Spec.Path names that descriptor.
	Program *os.File
	// Template, if not nil, is inherited by the new placeholders of the process, its siblings and its children.
	Template *Template
	// Inherits means that the process is about to be restored from a template. If its placeholder has one, it only
	// pauses instead of executing Program.
	Inherits bool
	// Undo, if not nil, gives the process its SEM_UNDO adjustments just before it executes its program.
	Undo func(sys.Semop) error
	// BeforeExec, if not nil, is called when only the execution of the program remains, with the pidfd that Create
	// will return. See Maker.Started.
	BeforeExec func(pidfd *os.File)
}

// settleAll is settle with a family.
func (m *Maker) settleAll(ctx context.Context, s *proc.Spec, f Family, terminal *os.File) (*standin, error) {
	if f.Job {
		if p := m.living(s.Place.PID); p != nil && p.member {
			return p, nil
		}
		return nil, unplaceable("the placeholder for process %d has exited", s.Place.PID)
	}
	m.endOrphans(s.Place)
	for _, place := range f.Ancestors {
		if m.isGraft(place) { // it is here, or its surrogate
			continue
		}
		ancestor := *s
		ancestor.Place = place
		_, _ = m.settle(ctx, &ancestor, terminal, nil) // else it cannot follow
	}
	p, err := m.settle(ctx, s, terminal, f.Template)
	if err == nil {
		m.load(p, f.Template) // if a surrogate has forked it
	}
	if err == nil && s.Session && s.Place.Session == p.pid {
		err = m.giveTerminal(p, terminal)
	}
	for _, c := range f.Children {
		if err == nil {
			err = m.ensureMirror(c, p)
		}
	}
	return p, err
}

func (m *Maker) ensureMirror(c proc.Place, parent *standin) (err error) {
	w := wish{group: c.Group, session: c.Session, parent: parent.pid}
	if c.Group != c.PID { // that may not be here
		w.group, w.session = parent.group, parent.session
	}
	has := m.living(c.PID)
	switch {
	case isChild(c.PID, parent.pid): // it has come first, or one of its own has
	case has != nil || ofNoNode(c.PID):
		return unplaceable("the PID of its child %d is in use here", c.PID)
	default:
		if _, ended := proc.Zombie(c.PID); ended { // what has stood for it when its parent was here before
			m.dying[c.PID] = time.Now()
		}
		has, err = m.ensure(c.PID, parent, w)
	}
	if has != nil {
		has.mirror = true
	}
	return err
}

// endOrphans ends mirrors whose parents have left, if they may hold a number that a place needs.
func (m *Maker) endOrphans(p proc.Place) {
	var ended []int32
	for pid, s := range m.all {
		if s.mirror && !s.member && (s.session == p.Session || s.parent == p.PID || pid == p.PID) &&
			!isChild(pid, s.parent) {
			m.end(s)
			ended = append(ended, pid)
		}
	}
	for _, pid := range ended {
		m.awaitEnd(pid)
	}
}

func isChild(pid, of int32) bool {
	r, ok := proc.RelativesOf(pid)
	return ok && r.Parent == of
}

// ErrEnded is wrapped by the error of Family.Whole.
var ErrEnded = errors.New("has just exited; try again")

// Whole fails if what stood for a process has waited for a child that is here.
func (f Family) Whole(pid int32) error {
	for _, c := range f.Children {
		if !isChild(c.PID, pid) {
			return unplaceable("its child %d %w", c.PID, ErrEnded)
		}
	}
	return nil
}

// Mirrors reports whether a process is a mirror.
func (m *Maker) Mirrors(pid int32) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.all[pid] != nil && m.all[pid].mirror
}

// Yield leaves the mirror of a child of parent to the caller, who makes something else of it that stands for the
// child, or kills it. It reports whether there is one. Config.Changed is not told.
func (m *Maker) Yield(parent, pid int32) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.living(pid)
	if s == nil || !s.mirror || s.parent != parent {
		return false
	}
	delete(m.all, pid)
	_ = unix.Close(s.pidfd)
	return true
}

// MirrorsOf is those that were made for the children of a process.
func (m *Maker) MirrorsOf(parent int32) (pids []int32) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for pid, s := range m.all {
		if s.mirror && s.parent == parent {
			pids = append(pids, pid)
		}
	}
	return pids
}

// Mirror has the mirror of a child of parent, if there is one, do what wait(2) has told of the child. It has ended
// when that returns.
func (m *Maker) Mirror(parent, pid int32, ws unix.WaitStatus) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.living(pid)
	if s == nil || !s.mirror || s.parent != parent {
		return nil
	}
	send := func(sig unix.Signal) error { return unix.PidfdSendSignal(s.pidfd, sig, nil, 0) }
	// SIGCONT also precedes a stop: wait(2) does not report a continuation that another stop has followed.
	if err := send(unix.SIGCONT); err != nil || ws.Continued() {
		return err
	}
	if ws.Stopped() {
		m.unload(s) // which it cannot do while it is stopped
		return send(unix.SIGSTOP)
	}
	defer m.end(s) // if it does not by itself
	sh, err := m.sheet(), error(nil)
	if ws.Exited() {
		sh.order(0, unix.SYS_EXIT_GROUP, uint64(ws.ExitStatus()))
		_, err = m.give(s, sh)
	} else {
		var usual sys.Action
		sh.order(0, unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, 0)
		sh.order(0, unix.SYS_RT_SIGACTION, uint64(ws.Signal()), sh.put(make([]byte, 8*len(usual))), 0, 8)
		sh.order(0, unix.SYS_RT_SIGPROCMASK, unix.SIG_UNBLOCK, sh.put(uint64Bytes(1<<(ws.Signal()-1))), 0, 8)
		if err = m.carryOut(s, sh); err == nil {
			err = send(ws.Signal())
		}
	}
	if err != nil {
		return fmt.Errorf("the mirror of process %d: %w", pid, err)
	}
	for ended := []unix.PollFd{{Fd: int32(s.pidfd), Events: unix.POLLIN}}; ; {
		if _, err := unix.Poll(ended, int(orderTime.Milliseconds())); err != unix.EINTR {
			return err
		}
	}
}
