package standin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// A job that this node adopts has no relatives elsewhere. CreateJob builds its whole process tree from placeholders,
// and Create then turns each into a member. No placeholder remains.

// CreateJob creates a placeholder for each member of a job. EndJob must follow, even after an error.
func (m *Maker) CreateJob(ctx context.Context, members []Member) error {
	steps, err := planJob(members)
	if err != nil {
		return err
	}
	b := &jobBuilder{Maker: m, tasks: map[int32]*standin{}, terminals: map[int32]*Terminal{}}
	if b.inherits, err = planTables(members, steps); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, member := range members {
		b.terminals[member.PID] = member.Terminal
	}
	if m.hasSuccessorIn(members) { // the job has just left as a command, and tidy has not run since
		m.tidyNow()
	}
	m.awaitZombies(members)
	if err = b.start(ctx); err != nil {
		return err
	}
	if len(members) > 0 {
		m.load(b.tasks[seed], members[0].Template)
	}
	for _, s := range steps {
		if err := b.do(s); err != nil {
			for _, task := range b.tasks {
				m.end(task)
			}
			return err
		}
	}
	for _, member := range members {
		s := b.tasks[member.PID]
		s.member, s.mirror, s.parent = true, member.Parent != 1, member.Parent
		if len(b.inherits) > 0 {
			err = errors.Join(err, b.settleTable(member))
		}
		if t := member.Terminal; t != nil && slices.ContainsFunc(members,
			func(other Member) bool { return other.Group == t.Foreground }) {
			err = errors.Join(err, m.foreground(s, t.Foreground))
		}
	}
	return err
}

// hasSuccessorIn reports whether a successor keeps the ID of a member's session in use. m.mu must be held.
func (m *Maker) hasSuccessorIn(members []Member) bool {
	for _, s := range m.all {
		if s.successor && slices.ContainsFunc(members, func(o Member) bool { return o.Session == s.session }) {
			return true
		}
	}
	return false
}

// awaitZombies waits a little for the zombies that have the members' PIDs, such as their holders. Until it is reaped,
// each also keeps the IDs of its group and session in use, which are needed before its PID. m.mu must be held.
func (m *Maker) awaitZombies(members []Member) {
	now := time.Now()
	for _, member := range members {
		if isZombie(member.PID) {
			m.dying[member.PID] = now
			m.awaitEnd(member.PID)
		}
	}
}

// EndJob ends the placeholders of a job that have not become processes.
func (m *Maker) EndJob(members []Member) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, member := range members {
		if s := m.all[member.PID]; s != nil && s.member {
			m.end(s)
		}
	}
}

// jobBuilder performs the steps of a plan. Maker.mu must be held.
type jobBuilder struct {
	*Maker
	tasks     map[int32]*standin  // by their PIDs in the plan
	terminals map[int32]*Terminal // by session
	inherits  map[int32]bool      // see planTables
}

// start creates the seed, outside the cgroup of the guests.
func (b *jobBuilder) start(ctx context.Context) (err error) {
	if b.closed {
		return errors.New("the daemon is stopping")
	}
	if err := b.ensureRoot(ctx); err != nil {
		return err
	}
	s, err := b.forkHelper(b.all[b.root], unix.CLONE_PARENT, 0)
	if err != nil {
		return err
	}
	if b.tasks[seed] = s; b.c.LeaveGuests != nil {
		if err = b.c.LeaveGuests(int(s.pid)); err != nil {
			b.end(s)
		}
	}
	return err
}

func (b *jobBuilder) do(s step) (err error) {
	by := b.tasks[s.by]
	switch s.do {
	case forkChild, forkSibling:
		var task *standin
		if task, err = b.fork(by, s); err == nil {
			b.tasks[s.pid] = task
		}
	case newSession:
		err = b.enter(by, placeOfLeader(by.pid), 0)
		if t := b.terminals[s.by]; t != nil && err == nil {
			err = b.setTerminal(by, t.FD)
		}
	case joinGroup:
		err = b.join(by, wish{group: b.tasks[s.pid].pid})
	case startReaping:
		err = b.setSubreaper(by, 1)
	case stopReaping:
		err = b.setSubreaper(by, 0)
	case exit:
		b.end(by)
		b.awaitEnd(by.pid) // its parent must reap it while that is a placeholder
	}
	return err
}

func (b *jobBuilder) setSubreaper(s *standin, is uint64) error {
	return b.callAll(s, []sys.Call{{Nr: unix.SYS_PRCTL, Args: [6]uint64{unix.PR_SET_CHILD_SUBREAPER, is}}})
}

func (b *jobBuilder) fork(by *standin, s step) (*standin, error) {
	w := wish{group: by.group, session: by.session, parent: by.pid}
	if b.inherits[s.pid] {
		w.flags = unix.CLONE_FILES
	}
	switch {
	case s.pid < 0 && s.do == forkSibling:
		return b.forkHelper(by, w.flags|unix.CLONE_PARENT, 0)
	case s.pid < 0:
		return b.forkHelper(by, w.flags, unix.SIGCHLD)
	case b.living(s.pid) != nil:
		return nil, fmt.Errorf("process %d: %w", s.pid, unix.EEXIST)
	}
	if s.do == forkSibling {
		w.parent = 1
	}
	if !exists(s.pid) || isZombie(s.pid) { // the job may have just left this node
		b.dying[s.pid] = time.Now()
	}
	return b.ensure(s.pid, by, w)
}

// forkHelper has a placeholder create another one with any PID.
func (m *Maker) forkHelper(by *standin, flags uint64, exit unix.Signal) (*standin, error) {
	sh := m.sheet()
	clone := sys.CloneArgs(flags, exit, 0, 0)
	made := sh.order(sys.Forks|sys.Needed, unix.SYS_CLONE3, sh.put(clone), uint64(len(clone)))
	if err := m.carryOut(by, sh); err != nil {
		return nil, err
	}
	if e, err := m.awaitResult(by, made); err != nil {
		return nil, err
	} else if e != 0 {
		return nil, unplaceable("create a placeholder process: %w", e)
	}
	pid, _, _ := m.arena.Result(made)
	pidfd, err := unix.PidfdOpen(int(pid), 0)
	if err != nil {
		_ = unix.Kill(int(pid), unix.SIGKILL)
		return nil, unplaceable("process %d: %w", pid, err)
	}
	s := &standin{pid: int32(pid), parent: by.pid, group: by.group, session: by.session, pidfd: pidfd, tty: by.tty,
		template: by.template}
	if flags&unix.CLONE_PARENT != 0 {
		s.parent = by.parent
	}
	m.take(s)
	return s, nil
}
