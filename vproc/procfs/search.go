package procfs

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/retry"
)

// This is the mount daemon's part in showing migrating processes; see transit.go.

// departure is the last known departure of a process from another node.
type departure struct {
	time time.Time // no earlier than the departure
	last *process  // for callers that have already resolved its name; may be nil
}

// noteTransits takes over the transits in an answer, before its exits. The caller holds mu.
func (t *Table) noteTransits(p *peer, transits []*Transit, now time.Time) {
	maps.DeleteFunc(t.departures, func(_ id.PID, d departure) bool { return now.Sub(d.time) > leftFor })
	p.arriving = map[id.PID]bool{}
	for _, tr := range transits {
		pid := id.PID(tr.GetPid())
		switch d := t.departures[pid]; {
		case tr.GetState() == Transit_ARRIVING:
			p.arriving[pid] = true
		case tr.GetState() == Transit_LEFT && len(t.departures) < maxProcesses:
			if left := now.Add(-time.Duration(max(tr.GetTime(), 0))); left.After(d.time) {
				d.time = left
			}
			if q := p.procs[pid]; q != nil {
				d.last = q
			}
			t.departures[pid] = d
		}
	}
}

// departed returns the processes that have recently left other nodes.
func (t *Table) departed() []id.PID {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.departures))
}

// beforeDeparture returns a process as it was before it last left another node, if that was recent; or nil.
func (t *Table) beforeDeparture(pid id.PID) *process {
	t.mu.Lock()
	defer t.mu.Unlock()
	if d := t.departures[pid]; time.Since(d.time) <= leftFor {
		return d.last
	}
	return nil
}

// inTransit reports whether a process has recently left a node, and may exist although no node has published it. own
// is this node's record of it, or nil.
func (t *Table) inTransit(pid id.PID, own *Transit) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	left := t.departures[pid].time
	if own.GetState() == Transit_LEFT {
		if here := time.Now().Add(-own.age()); here.After(left) {
			left = here
		}
	}
	if time.Since(left) > leftFor {
		return false
	}
	for _, p := range t.peers {
		if p.arriving[pid] || p.asked.Before(left) {
			return true
		}
	}
	return own.GetState() == Transit_ARRIVING
}

// locate is like process. If it finds none, inTransit reports whether one may exist all the same.
func (t *tree) locate(pid id.PID) (n uint64, inTransit bool) {
	inTransit = t.table.inTransit(pid, t.transits.get(pid)) // it may arrive during the next step
	if n, _ = t.process(pid); n != 0 {
		return n, false
	}
	return 0, inTransit || t.table.inTransit(pid, t.transits.get(pid)) // or leave
}

// addMigrants adds to a listing of /proc the processes that their migration has hidden from it. complete is false if
// it cannot tell in time whether one of them still exists.
func (t *tree) addMigrants(items []item) (_ []item, complete bool) {
	wanted := slices.AppendSeq(t.table.departed(), maps.Keys(t.transits.list()))
	for giveUp := time.Now().Add(maxPoll); ; {
		wanted = slices.DeleteFunc(wanted, func(pid id.PID) bool {
			at, listed := slices.BinarySearchFunc(items, processItem(pid, 0), byKey)
			if listed {
				return true
			}
			n, inTransit := t.locate(pid)
			if n != 0 {
				items = slices.Insert(items, at, processItem(pid, n))
			}
			return !inTransit
		})
		if len(wanted) == 0 {
			return items, true
		}
		if time.Now().After(giveUp) || retry.Pause(t.ctx, time.Millisecond) != nil ||
			!t.fresh.enumerate(t.table.nodes()...) {
			return items, false
		}
	}
}

// processOn returns the process behind a node ID of kindRemote, or nil. current is false if the kernel must not cache
// it, because it is a record of a migrating process.
func (t *tree) processOn(i ident) (q *process, current bool) {
	if q = t.table.on(i.node, i.pid); q != nil || i.far {
		return q, true
	}
	if i.node != t.table.itself() {
		return t.table.beforeDeparture(i.pid), false
	}
	m := t.transits.get(i.pid).GetProcess()
	if m == nil { // a file that was opened during a migration that has failed
		m = readProcesses(t.real, i.pid)[i.pid]
	}
	if m == nil {
		return nil, false
	}
	return t.table.process(i.node, m, 0, time.Now()), false
}

// recordedFile returns the node ID of a file of a local process that is leaving, unless the kernel's file will do.
func (t *tree) recordedFile(pid id.PID, name string) (n uint64, ok bool) {
	f := slices.IndexFunc(files[:], func(f procFile) bool { return f.name == name })
	tr := t.transits.get(pid)
	if f <= fileDir || ours(name) || tr.GetProcess() == nil {
		return 0, false
	}
	// Only the kernel's links and directories lead to the process's files, so those are used as long as possible.
	if files[f].mode&unix.S_IFMT != unix.S_IFREG && !hasDeparted(t.real, tr) {
		return 0, false
	}
	return processID(t.table.itself(), pid).remote(f, 0), true
}

// follow is fetch for a file of a process. If that has just left node n, it asks the node where it runs now.
func (t *tree) follow(ctx context.Context, n id.Node, req *FetchRequest) (*FetchReply, unix.Errno) {
	req.Follow = true
	for giveUp := time.Now().Add(maxPoll); ; {
		rep, e := t.fetch(ctx, n, req)
		if e != 0 || !rep.GetDeparted() {
			return rep, e
		}
		if time.Now().After(giveUp) || retry.Pause(t.ctx, time.Millisecond) != nil ||
			!t.fresh.enumerate(t.table.nodes()...) {
			return nil, unix.ETIMEDOUT
		}
		switch found, inTransit := t.locate(id.PID(req.GetPid())); {
		case found != 0:
			n, req.Also = cmp.Or(split(found).node, t.table.itself()), nil
		case !inTransit:
			return &FetchReply{Errno: uint32(unix.ESRCH)}, 0
		}
	}
}
