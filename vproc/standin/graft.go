package standin

import (
	"cmp"
	"context"
	"errors"
	"math/bits"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/pty"
	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// Surrogates are what this node has of processes that have left it (package surrogate). Their sessions are here
// already, so no stand-in can lead these, or make a process in them: a surrogate has to.
type Surrogates interface {
	// InSession is one of a session, or 0.
	InSession(session int32) int32
	// Fork has one make a process of a PID, which runs sys.Idle with the rights of root. That is its child, or with
	// orphan of init.
	Fork(surrogate, pid int32, orphan bool) error
}

// isGraft reports whether a place is below a surrogate or a real process, or in a session that no stand-in leads.
func (m *Maker) isGraft(p proc.Place) bool {
	if m.c.Surrogates == nil {
		return false
	}
	if has := m.living(p.PID); has != nil && has.mirror && isChild(p.PID, p.Parent) {
		return true
	}
	if p.Parent > 1 && m.living(p.Parent) == nil && exists(p.Parent) {
		return !m.isDying(p.Parent)
	}
	return p.Session != p.PID && m.living(p.Session) == nil &&
		(exists(p.Session) && !m.isDying(p.Session) || m.c.Surrogates.InSession(p.Session) != 0)
}

func (m *Maker) isDying(pid int32) bool {
	m.awaitEnd(pid)
	return !exists(pid)
}

func exists(pid int32) bool {
	_, there := proc.RelativesOf(pid)
	return there
}

// graft is settle for such a place. Its terminal is that which its parent has.
func (m *Maker) graft(s *proc.Spec, terminal *os.File) (*standin, error) {
	p, other := s.Place, m.c.Surrogates.InSession(s.Place.Session)
	parent, made := m.living(p.Parent), m.living(p.PID)
	_, there := proc.RelativesOf(p.Parent)
	if device, _ := pty.Device(terminal); s.Session && p.Session != p.PID {
		from := other
		if made != nil || there && p.Parent > 1 {
			from = p.Parent
		}
		if own, _ := proc.RelativesOf(from); int(own.Terminal) != device {
			return nil, unplaceable("its session has a different terminal on this node")
		}
	}
	var err error
	if !there && made == nil {
		parent, err = m.fork(other, p.Parent, true)
	}
	switch {
	case err != nil:
	case made != nil && made.parent != max(p.Parent, 1):
		return nil, made.misplaced()
	case made != nil:
	case parent != nil:
		made, err = m.ensure(p.PID, parent, wish{group: parent.group, session: parent.session, parent: parent.pid})
	case p.Parent <= 1:
		made, err = m.fork(other, p.PID, true)
	default:
		made, err = m.fork(p.Parent, p.PID, false)
	}
	if err == nil {
		err = m.enter(made, p, other)
	}
	if err != nil && made != nil && !made.mirror {
		m.end(made)
	}
	if err != nil {
		return nil, err
	}
	return made, nil
}

// enter gives a stand-in the session and the group of a place. other is a surrogate in that session, or 0.
func (m *Maker) enter(s *standin, p proc.Place, other int32) error {
	switch {
	case s.session == p.Session:
	case p.Session != p.PID:
		return unplaceable("its parent %d is in session %d here, not %d", p.Parent, s.session, p.Session)
	default:
		sh := m.sheet()
		i := sh.order(0, unix.SYS_SETSID)
		if err := m.carryOut(s, sh); err != nil {
			return err
		} else if _, e, _ := m.arena.Result(i); e != 0 {
			return unplaceable("session %d: %w", p.Session, e)
		}
		s.session, s.group = p.PID, p.PID
	}
	if s.group == p.Group {
		return nil
	}
	if p.Group != p.PID && errors.Is(unix.Kill(-int(p.Group), 0), unix.ESRCH) {
		leader, err := m.living(p.Group), error(nil)
		if leader == nil {
			leader, err = m.fork(other, p.Group, true)
		}
		if err != nil {
			return err
		} else if err := m.join(leader, wish{group: p.Group}); err != nil {
			return err
		}
	}
	return m.join(s, wish{group: p.Group})
}

// fork has a surrogate make a stand-in.
func (m *Maker) fork(by, pid int32, orphan bool) (*standin, error) {
	if len(m.all) >= maxStandIns || ofNoNode(pid) || m.c.Surrogates == nil {
		return nil, unplaceable("no room for placeholder process %d", pid)
	}
	m.awaitEnd(pid)
	if err := m.c.Surrogates.Fork(by, pid, orphan); err != nil {
		return nil, unplaceable("process %d: %w", pid, err)
	}
	pidfd, err := unix.PidfdOpen(int(pid), 0)
	if err != nil {
		return nil, unplaceable("process %d: %w", pid, err)
	}
	own, _ := proc.RelativesOf(pid)
	s := &standin{pid: pid, parent: own.Parent, group: own.Group, session: own.Session, pidfd: pidfd}
	if orphan {
		s.parent = 1
	}
	m.take(s)
	if err := m.hollow(s); err != nil {
		m.end(s)
		return nil, unplaceable("%s: %w", s, err)
	}
	return s, nil
}

// hollow has a process that Surrogates.Fork has made execute the program of stand-ins, as root and with nothing of
// what it has inherited that a command would notice.
func (m *Maker) hollow(s *standin) error {
	program, err := sys.MemoryFile(proc.StandIn, 0, sys.Hollow())
	if err != nil {
		return err
	}
	defer func() { _ = program.Close() }()
	started := m.expectStart()
	err = sys.OnThread(func() error {
		ctx, cancel := context.WithTimeout(context.Background(), orderTime)
		defer cancel()
		p, err := inject.Seize(ctx, int(s.pid), nil)
		if err != nil {
			return err
		}
		var b inject.Batch
		b.Call("setresuid", unix.SYS_SETRESUID, 0, 0, 0)
		status, _ := proc.File(p.PID, "status") // else it was killed
		ignored, _ := strconv.ParseUint(string(proc.Field(status, "SigIgn")), 16, 64)
		for ; ignored != 0; ignored &= ignored - 1 {
			sig := bits.TrailingZeros64(ignored) + 1
			b.Call("sigaction", unix.SYS_RT_SIGACTION, sig, inject.Bytes(sys.Action{}), 0, 8)
		}
		if err = cmp.Or(p.Main().Run(&b), p.Give([]*os.File{m.memory, m.toUs, program})); err == nil {
			err = p.Exec("/proc/self/fd/2", []string{proc.StandIn}, nil)
		}
		if err != nil {
			p.Kill()
			return err
		}
		return p.Detach()
	})
	if err == nil {
		err = m.arena.Await(started, orderTime)
	}
	if err != nil {
		return err
	}
	return m.name(s)
}

// Claim is Create for a process that is made in its surrogate, which has its place. Its children get their mirrors.
func (m *Maker) Claim(p proc.Place, f Family) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range f.Children {
		has, err := m.living(c.PID), error(nil)
		if !isChild(c.PID, p.PID) {
			if has != nil && has.mirror {
				m.end(has)
			}
			has, err = m.fork(p.PID, c.PID, false)
		}
		if err != nil {
			return err
		} else if has != nil {
			has.mirror = true
		}
	}
	return nil
}

// Placed is told of a process that was made in its surrogate: its end is to be reported, as after Create.
func (m *Maker) Placed(p proc.Place) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.place(p.PID, p.Parent)
}
