// Package place tracks the location of processes that do not run on the node that their PID indicates.
//
// A PID identifies the node that allocated it, its home node, where nearly every process runs. There are four
// exceptions:
//
//   - A local surrogate represents a process that runs on another node.
//   - A process that runs locally for a remote surrogate has another node's PID.
//   - A local holder has the PID of a process that another node has adopted (package adoption).
//   - A placeholder process (package standin) reserves the PID of a remote parent or process group.
//
// Each node has one Table. Package rexec updates it when it migrates a process. /proc, the process list and system
// calls that take PIDs query it. The table survives a node daemon restart: surrogates are recorded in a directory, and
// the rexecd daemon reports the processes that it runs for other nodes.
//
// Around the commit of a migration, no node runs the process. A Search waits for the end of that interval, Table.Hold
// keeps a signal out of it, and Moves lets a request to all nodes find the process. /proc follows the Stage.
//
// The package has no goroutines. Table.mu is held while notifying the watcher of a change, so the watcher must not
// query the table. The table has at most as many entries as the node has processes, requests and recent migrations.
// The rexecd daemon is a separate process and must never query the table.
package place

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"ssi/internal/id"
	"ssi/internal/proc"
)

// Table is where the processes are that this node knows of.
type Table struct {
	self id.Node
	kept proc.Notes // surrogates, with their nodes; may be none

	groups     string // the file of groups.go; may be empty
	groupsLost bool   // a write to it has failed; guarded by mu

	mu       sync.RWMutex
	away     map[id.PID]id.Node // surrogates of this node, and where what they stand for lives
	held     map[id.PID]id.Node // adopted processes of this node, and their hosts
	here     map[id.PID]bool    // processes that live here for surrogates of other nodes
	standIns map[id.PID]bool
	watch    func(Snapshot)
	stage    func(Stage, ...id.PID)
	transits
}

// New makes the table of node self.
func New(self id.Node) *Table {
	return &Table{self: self, away: map[id.PID]id.Node{}, here: map[id.PID]bool{}, standIns: map[id.PID]bool{},
		held: map[id.PID]id.Node{}, transits: newTransits(), watch: func(Snapshot) {},
		stage: func(Stage, ...id.PID) {}}
}

// Snapshot is where processes live.
type Snapshot struct {
	Away map[id.PID]id.Node // surrogates of this node, and where their processes live
	Here []id.PID           // processes of other nodes' PIDs that live here
}

// Watch has f told of each change of a Snapshot, before the call that changes it returns.
func (t *Table) Watch(f func(Snapshot)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.watch = f
	t.changed()
}

// changed tells the watcher; mu is held.
func (t *Table) changed() { t.watch(t.snapshot()) }

func (t *Table) snapshot() Snapshot {
	away := maps.Clone(t.away)
	maps.Copy(away, t.held)
	return Snapshot{Away: away, Here: slices.Collect(maps.Keys(t.here))}
}

// Snapshot is where processes live now.
func (t *Table) Snapshot() Snapshot {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.snapshot()
}

// Away notes that pid is a surrogate here: the process itself lives on node.
func (t *Table) Away(pid id.PID, node id.Node) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.away[pid] == node {
		return
	}
	t.away[pid] = node
	t.keep(pid, node)
	t.recordGroups(pid)
	t.changed()
}

// SetHeld records which node has adopted a process of this node, or with 0 that none has.
func (t *Table) SetHeld(pid id.PID, host id.Node) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.held[pid] = host; host == 0 {
		delete(t.held, pid)
	}
	if host == 0 && t.arriving[pid] {
		t.recordArrival(pid)
	}
	t.changed()
}

// Back notes that pid is no surrogate any more.
func (t *Table) Back(pid id.PID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.back(pid)
}

// back reports whether pid was a surrogate. The caller holds mu.
func (t *Table) back(pid id.PID) bool {
	_, ok := t.away[pid]
	if ok {
		delete(t.away, pid)
		t.kept.Drop(int32(pid))
		t.changed()
	}
	return ok
}

// NodeDown forgets the surrogates whose processes ended with a node.
func (t *Table) NodeDown(node id.Node) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for pid, at := range t.away {
		if at == node {
			delete(t.away, pid)
			t.kept.Drop(int32(pid))
		}
	}
	t.changed()
}

// Surrogates is the surrogates of this node.
func (t *Table) Surrogates() []id.PID {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return slices.Collect(maps.Keys(t.away))
}

// SetHere notes whether pid lives here for its surrogate elsewhere.
func (t *Table) SetHere(pid id.PID, is bool) {
	if is {
		t.stage(Reported, pid)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if is && t.arriving[pid] {
		t.recordArrival(pid)
	}
	set(t.here, pid, is)
	t.changed()
}

// SetStandIn notes whether pid is a stand-in.
func (t *Table) SetStandIn(pid id.PID, is bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	set(t.standIns, pid, is)
}

func set(m map[id.PID]bool, pid id.PID, is bool) {
	if is {
		m[pid] = true
	} else {
		delete(m, pid)
	}
}

// ForgetGuests forgets what lives or stands here for other nodes: all of it is told anew.
func (t *Table) ForgetGuests() {
	t.mu.Lock()
	defer t.stage(Arrived, slices.Collect(maps.Keys(t.arriving))...)
	defer t.mu.Unlock()
	clear(t.here)
	clear(t.held)
	clear(t.standIns)
	clear(t.arriving)
	t.changed()
}

// Lives is where a process lives, if its PID does not tell.
func (t *Table) Lives(pid id.PID) (node id.Node, ok bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if t.here[pid] {
		return t.self, true
	}
	node = t.elsewhere(pid)
	return node, node != 0
}

// Elsewhere is the other node on which the process of the surrogate pid lives, or 0.
func (t *Table) Elsewhere(pid id.PID) id.Node {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.elsewhere(pid)
}

func (t *Table) elsewhere(pid id.PID) id.Node { return cmp.Or(t.away[pid], t.held[pid]) }

// Here reports whether the process lives here though its home is another node.
func (t *Table) Here(pid id.PID) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.here[pid]
}

// Hidden reports whether a PID is nobody's here.
func (t *Table) Hidden(pid id.PID) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.hidden(pid)
}

func (t *Table) hidden(pid id.PID) bool {
	return t.elsewhere(pid) != 0 || t.standIns[pid] || pid.Home() != t.self && !t.here[pid]
}

// Substitutes is the surrogates and stand-ins of this node.
func (t *Table) Substitutes() []id.PID {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return slices.AppendSeq(slices.Collect(maps.Keys(t.away)), maps.Keys(t.standIns))
}

// OwnStandIns is the stand-ins that have PIDs of this node, the lowest first.
func (t *Table) OwnStandIns() []id.PID {
	t.mu.RLock()
	defer t.mu.RUnlock()
	var own []id.PID
	for pid := range t.standIns {
		if pid.Home() == t.self && t.held[pid] == 0 {
			own = append(own, pid)
		}
	}
	slices.Sort(own)
	return own
}
