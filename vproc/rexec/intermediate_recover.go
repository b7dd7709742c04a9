package rexec

import (
	"errors"
	"maps"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/surrogate"
)

// settleHandover decides a commit during which the previous rexecd died, and updates the journal.
func (r *commandRunner) settleHandover(j *persist.Journal, p *process) error {
	h := j.State().Handover
	if h.Intermediate && !h.Committed {
		if !poll.Until(r.ctx, protocol.GraceTimeout, func() bool { return !r.mayExecute(p.pid) }) {
			_ = p.send(unix.SIGKILL, 0)
			return errors.New("it may be about to become an intermediate surrogate")
		}
		h.Committed = p.alive() && surrogate.Is(int(p.pid))
	}
	switch {
	case !h.Committed:
		unread := j.Files()[persist.UnreadInput]
		j.SetHandover(persist.Handover{}, nil)
		_ = unread.Close() // if there is one
	case h.Intermediate:
		j.Update(func(s *persist.State) { s.Handover.Committed, s.Exited = true, true })
	default: // the process may still be parked
		_ = p.send(unix.SIGKILL, 0)
	}
	return nil
}

// mayExecute reports whether a parked process is in execve(2), or may be about to call it.
func (r *commandRunner) mayExecute(pid int32) bool {
	call, _ := proc.ReadSyscall(int(pid)) // fails if it has exited
	may := call.Running || call.Nr == unix.SYS_EXECVE
	if call.Running && surrogate.HasOwnFilter(int(pid)) { // see inject.Process.Park
		_ = sys.OnThread(func() error {
			p, err := image.Seize(r.ctx, int(pid), nil)
			if err == nil {
				may = !p.Spins() && !surrogate.Is(p.PID)
				p.Leave()
			}
			return err
		})
	}
	return may
}

// findInherited adds the intermediate surrogates of the previous rexecd to the table, and links them to the recovered
// commands that report their children. It includes borrowed tasks. For each, revert and hold must be called, unless a
// recovered migration is using it.
func (it *intermediateTable) findInherited(commands []*command, restoring func(int32) bool) map[int32]*intermediate {
	found := map[int32]*intermediate{}
	for _, pid := range it.recoverBorrowed(restoring) {
		found[pid] = &intermediate{pid: pid, done: make(chan struct{})}
		found[pid].unsettled.Store(true)
	}
	add := func(pid int32) { it.addInherited(found, pid) }
	for _, c := range commands {
		h := c.journal.State().Handover
		if !h.Intermediate || !c.p.alive() {
			continue
		}
		if add(c.p.pid); h.Reports && found[c.p.pid] != nil {
			found[c.p.pid].command, c.migrated.Load().intermediateDone = c, found[c.p.pid].done
		}
	}
	for _, p := range it.procs.recorded(intermediateRecord) {
		if add(p.pid); p.session != "" && found[p.pid] != nil && found[p.pid].command == nil {
			it.killUnreported(p.pid)
		}
		_ = p.pidfd.Close()
	}
	it.mu.Lock()
	defer it.mu.Unlock()
	maps.Copy(it.byPID, found)
	return found
}

// addInherited adds a process to found and to the table if it is a surrogate, and returns its entry or nil.
func (it *intermediateTable) addInherited(found map[int32]*intermediate, pid int32) *intermediate {
	if found[pid] == nil && surrogate.Is(int(pid)) {
		found[pid] = &intermediate{pid: pid, done: make(chan struct{})}
		it.mu.Lock()
		defer it.mu.Unlock()
		it.byPID[pid] = found[pid]
	}
	return found[pid]
}

// killUnreported kills the children whose events an intermediate surrogate can no longer report. Their parent will see
// them as killed; see childrenLost.
func (it *intermediateTable) killUnreported(pid int32) {
	for _, child := range proc.Children(pid) {
		if it.isHome(child) {
			it.log.Warn("killing a process because the link to its migrated parent is lost",
				"op", "rexec", "pid", child)
			_ = unix.Kill(int(child), unix.SIGKILL) // only this daemon reaps it
		}
	}
}
