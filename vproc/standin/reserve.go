package standin

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
)

// ReserveID keeps the kernel from allocating an ID until Unreserve. It fails with EEXIST if the ID is in use.
//
// The ID is only that of a placeholder's session, because kill(2) would find a process that had it as its PID.
func (m *Maker) ReserveID(ctx context.Context, pid int32) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s := m.keepers[pid]; s != nil && m.living(s.pid) == s {
		return nil
	} else if err := m.reserve(ctx, pid); err != nil {
		return err
	}
	leader := m.all[pid]
	defer m.end(leader)
	s, err := m.forkHelper(leader, unix.CLONE_PARENT, 0)
	if err != nil {
		return err
	} else if err := m.join(s, wish{group: s.pid}); err != nil {
		m.end(s)
		return err
	}
	s.reserved, m.keepers[pid] = true, s
	return nil
}

// Reserve creates a placeholder with a PID, for YieldReserved or Unreserve. It fails with EEXIST if that is in use,
// other than by ReserveID.
func (m *Maker) Reserve(ctx context.Context, pid int32) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.endKeeper(pid)
	return m.reserve(ctx, pid)
}

// endKeeper reverts ReserveID.
func (m *Maker) endKeeper(pid int32) {
	if s := m.keepers[pid]; s != nil {
		delete(m.keepers, pid)
		m.end(s)
		m.awaitEnd(s.pid)
		m.dying[pid] = time.Now() // the kernel may free the number a little later
	}
}

func (m *Maker) reserve(ctx context.Context, pid int32) error {
	if s := m.living(pid); s != nil && s.reserved {
		return nil
	} else if s != nil {
		return fmt.Errorf("process %d: %w", pid, unix.EEXIST)
	} else if m.closed {
		return errors.New("the daemon is stopping")
	}
	had := m.living(m.root) != nil
	if err := m.ensureRoot(ctx); err != nil {
		return err
	} else if !had {
		// A booting node may not have its root file system yet. Later placeholders must not inherit the present one.
		defer m.end(m.all[m.root])
	}
	s, err := m.ensure(pid, m.all[m.root], wish{group: pid, session: pid, parent: 1})
	if err == nil {
		s.reserved = true
	}
	return err
}

// Unreserve ends the placeholder of Reserve or ReserveID, if there is one.
func (m *Maker) Unreserve(pid int32) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.endKeeper(pid)
	if s := m.all[pid]; s != nil && s.reserved {
		m.end(s)
	}
}

// YieldReserved is like Yield for the placeholder of Reserve.
func (m *Maker) YieldReserved(pid int32) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.living(pid)
	if s == nil || !s.reserved {
		return false
	}
	delete(m.all, pid)
	_ = unix.Close(s.pidfd)
	return true
}

// Tidy ends the placeholders that nothing needs now, and waits until their IDs are free.
func (m *Maker) Tidy() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.tidyNow()
}

// tidyNow is Tidy while m.mu is held.
func (m *Maker) tidyNow() {
	m.endUnneeded()
	for pid := range m.dying {
		if isZombie(pid) || isStandIn(int(pid)) && m.all[pid] == nil {
			m.awaitEnd(pid)
		}
	}
}

func placeOfLeader(pid int32) proc.Place { return proc.Place{PID: pid, Group: pid, Session: pid} }

func isZombie(pid int32) bool {
	_, is := proc.Zombie(pid)
	return is
}
