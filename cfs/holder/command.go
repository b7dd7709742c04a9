package holder

import (
	"errors"
	"slices"

	"golang.org/x/sys/unix"
)

// Command describes the processes that a supervisor runs under a lock: its descendants, and the younger processes of
// the same user that have the lock file open, with their descendants. The latter may have outlived their parents.
type Command struct {
	File       File
	Supervisor Process
	UID        uint32
}

func (l lineage) runs(c Command) bool {
	return slices.ContainsFunc(l, func(m *member) bool {
		return m.Process == c.Supervisor || m.uid == c.UID && m.Start >= c.Supervisor.Start && m.hasOpen(c.File)
	})
}

// Signal sends SIGSTOP, SIGCONT or SIGKILL to all processes of the commands, except the supervisors.
func Signal(commands []Command, sig unix.Signal) error {
	supervises := func(m *member) bool {
		return slices.ContainsFunc(commands, func(c Command) bool { return c.Supervisor == m.Process })
	}
	suspended := func(m *member) bool { return m.stopped && supervises(m) }
	signalled := map[Process]bool{}
	for range maxRounds {
		found, err := find(func(l lineage) bool {
			if sig == unix.SIGCONT && slices.ContainsFunc(l, suspended) {
				return false // the user has suspended the whole job
			}
			return !signalled[l.last().Process] && !supervises(l.last()) && slices.ContainsFunc(commands, l.runs)
		})
		for _, m := range found {
			signalled[m.Process] = true
			err = errors.Join(err, m.signal(sig))
		}
		if err != nil || len(found) == 0 || sig == unix.SIGCONT {
			return err
		}
	}
	return errors.New("new processes keep appearing")
}
