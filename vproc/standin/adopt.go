package standin

import (
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/internal/poll"
)

// storeName is the name of the placeholders' files in PID 1. Change it when sys.Hollow changes incompatibly.
const storeName = "placeholders"

// Survivor is a process that the previous daemon created and that keeps running.
type Survivor struct {
	proc.Place
	Children []proc.Place // see Family
}

// openFiles creates the files that placeholders share with the daemon, or takes over those of the previous daemon.
func (m *Maker) openFiles() error {
	if m.c.Keeper == nil {
		return m.createFiles()
	}
	shelf, err := keeper.NewShelf()
	if err != nil {
		return err
	}
	store := func() { _, err = shelf.Put(m.memory, m.reports, m.toUs) }
	if err := m.c.Keeper.Replace(storeName, shelf, func(set []*os.File) {
		m.memory, m.reports, m.toUs = set[0], set[1], set[2]
		store()
	}); err != nil {
		return err
	}
	if m.memory == nil {
		if err = m.createFiles(); err == nil {
			store()
		}
	}
	return err
}

func (m *Maker) createFiles() (err error) {
	if m.memory, err = sys.MemoryFile("ssi-arena", 0, nil); err == nil {
		err = m.memory.Truncate(sys.ArenaSize)
	}
	if err == nil {
		m.reports, m.toUs, err = os.Pipe()
	}
	return err
}

// Started reports whether the previous daemon told a process to execute its program, after Family.BeforeExec. If so,
// it waits for the execution. It must be called before Adopt, which kills a process that is still a placeholder.
func (m *Maker) Started(pid int32) bool {
	if !isStandIn(int(pid)) {
		return true
	}
	if target, number := m.arena.Last(); target != int(pid) || m.arena.Await(number, 0) == nil {
		return false // the orders that execute a program never complete
	}
	if !m.arena.Released() { // until then the placeholder discards SIGUSR1, which may not have been sent
		_ = unix.Kill(int(pid), unix.SIGUSR1)
	}
	m.arena.Release()
	poll.Until(context.Background(), orderTime, func() bool { return !isStandIn(int(pid)) })
	return true
}

// Adopt takes over the placeholders of the previous daemon that the survivors may need, and kills the others.
func (m *Maker) Adopt(survivors []Survivor) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if target, number := m.arena.Last(); isStandIn(target) {
		_ = m.arena.Await(number, endTime*time.Millisecond) // the previous daemon may not have signaled it
	}
	m.arena.Give(0, nil)
	sessions := map[int32]bool{}
	for _, p := range survivors {
		m.placed[p.PID], sessions[p.Session] = p.Parent, true
		for _, child := range p.Children {
			sessions[child.Session] = true
		}
		for r, ok := proc.RelativesOf(p.PID); ok && r.Parent > 0; r, ok = proc.RelativesOf(r.Parent) {
			sessions[r.Session] = true
		}
	}
	for _, pid := range m.unclaimed() {
		r, _ := proc.LogicalRelativesOf(int32(pid))
		_, placed := m.placed[r.Parent]
		mirror := r.Parent > 1 && !placed && !isStandIn(int(r.Parent)) // its parent's home is this node
		if (mirror || sessions[r.Session]) && m.reportsHere(pid) {
			if pidfd, err := unix.PidfdOpen(pid, 0); err == nil {
				m.take(&standin{pid: int32(pid), pidfd: pidfd, mirror: mirror})
			}
		}
	}
	m.reclaim()
	m.endEarlier()
	for pid, s := range m.all {
		r, _ := proc.LogicalRelativesOf(pid)
		s.parent, s.group, s.session, s.tty = r.Parent, r.Group, r.Session, -int(r.Terminal)
		_, hasLeader := proc.RelativesOf(r.Session)
		s.successor = !hasLeader && s.parent == 1 && s.group == s.session
		s.template = templateOf(pid)
		m.unload(s)
	}
	for _, p := range survivors {
		for _, child := range p.Children {
			if s := m.all[child.PID]; s != nil && s.parent == p.PID {
				s.mirror = true
			}
		}
	}
	if len(m.all) > 0 {
		m.look()
	}
}

// reclaim calls Config.Reclaim for the placeholders that were becoming processes.
func (m *Maker) reclaim() {
	for _, pid := range m.unclaimed() {
		if m.c.Reclaim == nil || m.reportsHere(pid) {
			continue
		}
		if err := m.c.Reclaim(context.Background(), pid); err != nil {
			m.c.Log.Error("the SEM_UNDO adjustments of a starting command may be applied early",
				"op", "standin", "pid", pid, "err", err)
		}
	}
}

// unclaimed returns the placeholders that are neither adopted nor survivors.
func (m *Maker) unclaimed() []int {
	return slices.DeleteFunc(standIns(), func(pid int) bool {
		_, survives := m.placed[int32(pid)]
		return survives || m.all[int32(pid)] != nil
	})
}

// reportsHere reports whether a placeholder has the report pipe. One that was becoming a process has not.
func (m *Maker) reportsHere(pid int) bool {
	own, err := m.reports.Stat()
	other, failed := os.Stat(fmt.Sprintf("/proc/%d/fd/1", pid))
	return err == nil && failed == nil && os.SameFile(own, other)
}

// Start begins to report the state changes of processes, including those that occurred while no daemon was running.
func (m *Maker) Start() {
	m.wg.Go(m.read)
	m.wg.Go(m.tidy)
}
