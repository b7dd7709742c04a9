package rexec

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/adoption"
	"ssi/vproc/image"
	"ssi/vproc/surrogate"
)

const (
	// exitLifetime is how long the exit status of an adopted process is kept for its holder.
	exitLifetime = 10 * time.Minute
	// maxExits limits the number of those.
	maxExits = 4096
)

// adoptedTable has the processes of other home nodes that run here without a caller; see package adoption.
type adoptedTable struct {
	*daemonEnv
	nodeLink *nodeLink
	procs    *processTable

	mu         sync.Mutex // a leaf lock
	byPID      map[int32]adoptedProcess
	exits      []adoptedExit   // oldest first
	departures uint64          // see adoption.Report
	expected   map[id.PID]bool // the IDs of jobs that are being restarted here
}

type adoptedProcess struct {
	*process
	arriving bool
}

type adoptedExit struct {
	pid    int32
	status unix.WaitStatus
	at     time.Duration
}

func newAdoptedTable(env *daemonEnv, link *nodeLink, procs *processTable) *adoptedTable {
	return &adoptedTable{daemonEnv: env, nodeLink: link, procs: procs,
		byPID: map[int32]adoptedProcess{}, expected: map[id.PID]bool{}, departures: rand.Uint64() >> 32}
}

// markPath is a file that exists once this node has adopted a process, because a report is expensive.
func (at *adoptedTable) markPath() string { return filepath.Join(at.c.RunDir, "has-adopted") }

func (at *adoptedTable) mark() error { return os.WriteFile(at.markPath(), nil, 0o600) }

func (at *adoptedTable) add(p *process, arriving bool) {
	if err := at.mark(); err != nil {
		at.log.Error("cannot record an adoption; the home node may lose track of the process",
			"op", "adoption", "pid", p.pid, "err", err)
	}
	if at.isHome(p.pid) {
		return
	}
	at.mu.Lock()
	at.byPID[p.pid] = adoptedProcess{p, arriving}
	at.mu.Unlock()
	if !at.procs.has(p) { // it has exited already
		at.exited(p, unix.WaitStatus(unix.SIGKILL))
	}
}

// adopt makes a process independent of its home node. session is for endAbandoned. It may be called again.
func (at *adoptedTable) adopt(p *process, session string) {
	at.add(p, false)
	if at.procs.release(p); at.isHome(p.pid) {
		at.procs.forget(p)
	} else if at.procs.has(p) {
		at.procs.recordOrphan(p, session)
		at.nodeLink.setPlaced(p.pid, true)
	}
	at.notifyHomes(p.pid)
}

// notifyHomes notifies the nodes whose IDs a process uses.
func (at *adoptedTable) notifyHomes(pid int32) {
	homes := map[id.Node]bool{}
	for _, n := range idsOf(pid) {
		homes[n.Home()] = true
	}
	for home := range homes {
		at.nodeLink.notifyHome(home)
	}
}

// idsOf returns the IDs of a process's threads, group and session.
func idsOf(pid int32) (ids []id.PID) {
	own, exists := proc.RelativesOf(pid)
	if !exists {
		return nil
	}
	tids, _ := proc.Numbers(fmt.Sprintf("/proc/%d/task", pid)) // empty if it has exited
	for _, tid := range tids {
		ids = append(ids, id.PID(tid))
	}
	return append(ids, id.PID(own.Group), id.PID(own.Session))
}

// leaveGuests keeps an orphan and its descendants alive if this node is declared dead. It omits those that still have
// a caller, or that only represent a process.
func (at *adoptedTable) leaveGuests(pid int32, origin id.Node) {
	if err := cmp.Or(image.LeaveGuests(int(pid)), image.SetOrigin(int(pid), origin)); err != nil {
		at.log.Debug("cannot move an adopted process to another cgroup", "op", "adoption", "pid", pid, "err", err)
	}
	for _, child := range proc.Children(pid) {
		if at.isHome(child) && !at.hasCaller(child) {
			at.leaveGuests(child, origin)
		}
	}
}

// hasCaller reports whether a process is that of a command.
func (at *adoptedTable) hasCaller(pid int32) bool {
	p := at.procs.lookup(pid)
	at.mu.Lock()
	defer at.mu.Unlock()
	return p != nil && at.byPID[pid].process != p && p.running()
}

// depart must be called before a member of a job ends here because it has migrated.
func (at *adoptedTable) depart(pid int32) {
	at.mu.Lock()
	defer at.mu.Unlock()
	at.departures++
	delete(at.byPID, pid)
}

// exited handles the exit of any process in the processTable.
func (at *adoptedTable) exited(p *process, ws unix.WaitStatus) {
	at.mu.Lock()
	known := at.byPID[p.pid]
	if known.process == p {
		delete(at.byPID, p.pid)
	}
	runs := known.process == p && !known.arriving
	if runs {
		at.exits = append(at.exits[max(len(at.exits)+1-maxExits, 0):], adoptedExit{p.pid, ws, sys.Boottime()})
	}
	if at.mu.Unlock(); runs {
		at.nodeLink.notifyHome(id.PID(p.pid).Home())
	}
}

// stoppedOrContinued handles that event for any process in the processTable. Its parent may wait on its home node.
func (at *adoptedTable) stoppedOrContinued(p *process) {
	at.mu.Lock()
	adopted := at.byPID[p.pid].process == p
	if at.mu.Unlock(); adopted {
		at.nodeLink.notifyHome(id.PID(p.pid).Home())
	}
}

// report lists the IDs of a home node that adopted processes and their descendants use.
func (at *adoptedTable) report(home id.Node) (r adoption.Report) {
	if unix.Access(at.markPath(), unix.F_OK) != nil {
		return r
	}
	r.Others = at.expectedIDs(home) // first, because an ID stops being expected when it is in use
	r.Others = append(r.Others, at.otherIDs(home)...)
	r.Processes, r.Exits = map[id.PID]adoption.Process{}, map[id.PID]unix.WaitStatus{}
	at.mu.Lock()
	adopted := maps.Clone(at.byPID)
	at.exits = slices.DeleteFunc(at.exits, func(e adoptedExit) bool { return sys.Boottime()-e.at > exitLifetime })
	for _, e := range at.exits {
		if id.PID(e.pid).Home() == home {
			r.Exits[id.PID(e.pid)] = e.status
		}
	}
	r.Departures = at.departures
	at.mu.Unlock()
	for pid, p := range adopted {
		if id.PID(pid).Home() == home {
			a, effective := adoption.Process{Arriving: p.arriving}, 0
			status, _ := proc.File(int(pid), "status") // if it has exited, its holder follows soon
			_, _ = fmt.Sscan(string(proc.Field(status, "Uid")), &a.User, &effective, &a.Saved)
			if state := proc.Field(status, "State"); len(state) > 0 {
				a.State = state[0]
			}
			r.Processes[id.PID(pid)] = a
		}
	}
	return r
}

// otherIDs returns the IDs of a home node that are in use outside the guests.
func (at *adoptedTable) otherIDs(home id.Node) (others []id.PID) {
	pids, _ := proc.Numbers("/proc") // it is always mounted
	for _, pid := range pids {
		if id.PID(pid).Home() == 0 {
			continue
		}
		ids := slices.DeleteFunc(idsOf(int32(pid)), func(n id.PID) bool { return n.Home() != home })
		if len(ids) > 0 && !image.IsGuest(pid) && !surrogate.Is(pid) && !at.hasCaller(int32(pid)) &&
			!at.c.Places.Stands(int32(pid)) {
			others = append(others, ids...)
		}
	}
	slices.Sort(others)
	return slices.Compact(others)
}
