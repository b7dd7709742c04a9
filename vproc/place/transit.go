package place

import (
	"context"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
)

const (
	// departedFor is how long a node reports a process that has left it. A request to several nodes finds every
	// migrating process if the nodes execute it within this time of each other.
	departedFor = 5 * time.Second
	// arrivedFor is how long a node reports a process that has arrived. It must outlast the report of the departure.
	arrivedFor = 3 * departedFor
)

// transits is the part of a Table that records current and recent migrations. Table.mu guards it.
type transits struct {
	arriving map[id.PID]bool
	leaving  map[id.PID]*departure // until the migration has ended, which includes post-copy
	departed map[id.PID]*departure // for departedFor after the commit
	arrived  map[id.PID]time.Time
	holds    map[chan struct{}]id.PID // each is closed by its release; 0 stands for all processes
}

// departure is a migration from this node.
type departure struct {
	phase phase
	group id.PID    // the process group, once the commit has begun
	left  time.Time // when the commit ended
}

type phase uint8

const (
	preparing  phase = iota // signals to the process are carried to the target
	committing              // they may be lost
	committed
)

func newTransits() transits {
	return transits{arriving: map[id.PID]bool{}, leaving: map[id.PID]*departure{}, departed: map[id.PID]*departure{},
		arrived: map[id.PID]time.Time{}, holds: map[chan struct{}]id.PID{}}
}

// SetArriving records whether a process is migrating to this node.
func (t *Table) SetArriving(pid id.PID, is bool) {
	if is {
		t.stage(Arriving, pid)
	} else {
		defer t.stage(Arrived, pid)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	set(t.arriving, pid, is)
}

// Returned is Back for a process that has migrated to its home node.
func (t *Table) Returned(pid id.PID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.back(pid) {
		t.recordArrival(pid)
	}
}

// BeginDeparture records that a process is migrating away from this node, until EndDeparture.
func (t *Table) BeginDeparture(pid id.PID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.leaving[pid] = &departure{}
}

// BeginCommit stops new requests to departing processes, and waits until those in progress have finished or ctx ends.
func (t *Table) BeginCommit(ctx context.Context, pids []id.PID) {
	var holds []chan struct{}
	t.mu.Lock()
	for _, pid := range pids {
		if d := t.leaving[pid]; d != nil {
			d.phase, d.group = committing, groupOf(pid)
		}
	}
	for released, pid := range t.holds {
		if pid == 0 || slices.Contains(pids, pid) {
			holds = append(holds, released)
		}
	}
	t.mu.Unlock()
	for _, released := range holds {
		select {
		case <-released:
		case <-ctx.Done():
		}
	}
}

// EndCommit records that a departing process runs on its target.
func (t *Table) EndCommit(pid id.PID) {
	defer t.stage(Left, pid)
	t.mu.Lock()
	defer t.mu.Unlock()
	d := t.leaving[pid]
	if d == nil || d.phase != committing {
		return
	}
	t.expire()
	d.phase, d.left, t.departed[pid] = committed, time.Now(), d
	delete(t.arrived, pid)
}

// EndDeparture records the end of a migration from this node, whatever its outcome.
func (t *Table) EndDeparture(pid id.PID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.leaving, pid)
}

// recordArrival cancels what is left of the process's previous departure. The caller holds mu.
func (t *Table) recordArrival(pid id.PID) {
	t.expire()
	t.arrived[pid] = time.Now()
	delete(t.departed, pid)
	if d := t.leaving[pid]; d != nil && d.phase != preparing {
		delete(t.leaving, pid)
	}
}

// expire drops old records. The caller holds mu.
func (t *Table) expire() {
	maps.DeleteFunc(t.departed, func(_ id.PID, d *departure) bool { return !d.recent() })
	maps.DeleteFunc(t.arrived, func(_ id.PID, at time.Time) bool { return time.Since(at) > arrivedFor })
}

func (d *departure) recent() bool { return d != nil && time.Since(d.left) <= departedFor }

// InTransit reports whether a process of another home node is migrating to or from this node. Its absence here then
// does not mean that it has exited. That includes a process that has just left: its home node sends requests here
// until the surrogate has reconnected.
func (t *Table) InTransit(pid id.PID) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return pid.Home() != t.self &&
		(t.unpublished(pid) || t.leaving[pid] != nil || t.departed[pid].recent())
}

// unpublished reports whether a process is arriving, and requests cannot reach it yet. The caller holds mu.
func (t *Table) unpublished(pid id.PID) bool {
	return t.arriving[pid] && (!t.here[pid] || t.standIns[pid])
}

// outdated reports whether a guest has left, but rexecd has not reported its end here yet. The caller holds mu.
func (t *Table) outdated(pid id.PID) bool { return t.here[pid] && t.departed[pid].recent() }

// Hold delays the commit of a process's migration until release is called. It fails if a process of another home node
// is being committed, because a signal to it would be lost. A process that leaves its home node becomes a surrogate,
// which forwards signals.
func (t *Table) Hold(pid id.PID) (release func(), ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if d := t.leaving[pid]; pid.Home() != t.self && (d != nil && d.phase != preparing || t.outdated(pid)) {
		return nil, false
	}
	return t.hold(pid), true
}

// hold adds a hold. The caller holds mu.
func (t *Table) hold(pid id.PID) (release func()) {
	released := make(chan struct{})
	t.holds[released] = pid
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.holds, released)
		close(released)
	}
}

// HoldMoves returns this node's Moves for a request to a process group, or to all processes if group is 0. It delays
// all commits until release is called.
func (t *Table) HoldMoves(group id.PID) (m Moves, release func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.moves(group), t.hold(0)
}

// Moves is HoldMoves for a request that changes nothing, and has already been executed.
func (t *Table) Moves() Moves {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.moves(0)
}

func (t *Table) moves(group id.PID) (m Moves) {
	t.expire()
	add := func(pid, recorded id.PID) {
		if group == 0 || recorded == group || recorded == 0 && groupOf(pid) == group {
			m.Moving = append(m.Moving, pid)
		}
	}
	for pid := range t.arriving {
		if t.unpublished(pid) {
			add(pid, 0)
		}
	}
	for pid, d := range t.leaving {
		if d.phase != committed {
			add(pid, d.group)
		}
	}
	for pid, d := range t.departed {
		add(pid, d.group)
	}
	slices.Sort(m.Moving)
	m.Moving = slices.Compact(m.Moving)
	for pid := range t.arrived {
		if !m.Skips(pid) && !t.hidden(pid) {
			m.Arrived = append(m.Arrived, pid)
		}
	}
	return m
}

// groupOf returns the group of a local process, or 0.
func groupOf(pid id.PID) id.PID {
	group, err := unix.Getpgid(int(pid))
	if err != nil {
		return 0
	}
	return id.PID(group)
}
