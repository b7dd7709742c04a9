package procfs

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/place"
)

// Around the commit of a migration, no kernel has the process: the source has ended it or made it a surrogate, and the
// target has an incomplete copy. The source therefore records the frozen process, and /proc shows that record until
// the target runs the process. The target hides its copy until then.
//
// Nodes are polled at different times, so a reader can still find the process on neither. The source also reports
// recent departures. Such a process has exited only if all nodes have answered since, and none expects it (search.go).

const (
	// transitDir has a file for each Transit of this node, named after its PID. The mount daemon reads it without
	// asking the node daemon, so local processes stay visible while that hangs.
	transitDir = keeper.RunDir + "/transits"
	// leftFor is how long a departure is reported. It covers the longest interval between the polls of one listing.
	leftFor = maxPoll
)

// Transits records the processes that migrate to and from this node. The nil value has none.
type Transits struct {
	proc  *os.File // the plain proc(5)
	notes transitNotes

	mu        sync.Mutex
	all       map[id.PID]*Transit // the values never change
	expiry    *time.Timer         // set while a departure is recorded
	observers map[*observer]bool
}

// observer collects the last record of each process that has one at any time during a read of /proc.
type observer struct{ last map[id.PID]*Transit }

// OpenTransits discards the records of the previous node daemon. root is the plain proc(5).
func OpenTransits(root string) (*Transits, error) { return openTransits(root, transitDir) }

func openTransits(root, dir string) (*Transits, error) {
	if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o700)); err != nil {
		return nil, err
	}
	f, err := os.Open(root)
	if err != nil {
		return nil, err
	}
	return &Transits{proc: f, notes: transitNotes(dir), all: map[id.PID]*Transit{},
		observers: map[*observer]bool{}}, nil
}

// Close discards the records.
func (ts *Transits) Close() error {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if ts.expiry != nil {
		ts.expiry.Stop()
	}
	clear(ts.all)
	return errors.Join(os.RemoveAll(string(ts.notes)), ts.proc.Close())
}

// Advance is the watcher for place.Table.WatchStages.
func (ts *Transits) Advance(stage place.Stage, pids ...id.PID) {
	var frozen map[id.PID]*Process
	if stage == place.Frozen {
		frozen = readProcesses(ts.proc, pids...)
	}
	ts.mu.Lock()
	defer ts.mu.Unlock()
	for _, pid := range pids {
		switch old := ts.all[pid]; {
		case frozen[pid] != nil:
			ts.set(pid, Transit_FROZEN, frozen[pid])
		case stage == place.Arriving:
			ts.set(pid, Transit_ARRIVING, nil)
		case stage == place.Left && old.GetState() == Transit_FROZEN:
			ts.set(pid, Transit_LEFT, old.GetProcess())
			if ts.expiry == nil {
				ts.expiry = time.AfterFunc(leftFor, ts.expire)
			}
		case stage == place.Thawed && old.GetState() == Transit_FROZEN,
			stage == place.Arrived && old.GetState() == Transit_ARRIVING,
			stage == place.Reported && old.GetState() == Transit_LEFT:
			ts.drop(pid)
		}
	}
}

// set and drop change a record. The caller holds mu.
func (ts *Transits) set(pid id.PID, state Transit_State, p *Process) {
	ts.all[pid] = &Transit{Pid: int32(pid), State: state, Time: int64(sys.Boottime()), Process: p}
	for o := range ts.observers {
		o.last[pid] = ts.all[pid]
	}
	if ts.notes.put(ts.all[pid]) != nil { // /run is full: the kernel's view is better than an outdated record
		ts.notes.drop(pid)
	}
}

func (ts *Transits) drop(pid id.PID) {
	delete(ts.all, pid)
	ts.notes.drop(pid)
}

// expire drops old departures.
func (ts *Transits) expire() {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.expiry = nil
	for pid, tr := range ts.all {
		if tr.expired() {
			ts.drop(pid)
		} else if tr.GetState() == Transit_LEFT && ts.expiry == nil {
			ts.expiry = time.AfterFunc(time.Second, ts.expire)
		}
	}
}

// get returns the record of a process, or nil.
func (ts *Transits) get(pid id.PID) *Transit {
	if ts == nil {
		return nil
	}
	ts.mu.Lock()
	defer ts.mu.Unlock()
	return ts.all[pid]
}

// during calls read, and returns the last record of each process that had one meanwhile. A whole migration can begin
// and end during a slow read.
func (ts *Transits) during(read func()) map[id.PID]*Transit {
	if ts == nil {
		read()
		return nil
	}
	ts.mu.Lock()
	o := &observer{maps.Clone(ts.all)}
	ts.observers[o] = true
	ts.mu.Unlock()
	read()
	ts.mu.Lock()
	defer ts.mu.Unlock()
	delete(ts.observers, o)
	return o.last
}

// age is the time since a record of this node was made.
func (tr *Transit) age() time.Duration { return sys.Boottime() - time.Duration(tr.GetTime()) }

func (tr *Transit) expired() bool { return tr.GetState() == Transit_LEFT && tr.age() > leftFor }

// transitNotes is the directory with the records. The empty value has none.
type transitNotes string

func (n transitNotes) path(pid id.PID) string { return filepath.Join(string(n), pidName(pid)) }

func (n transitNotes) put(tr *Transit) error {
	b, err := proto.Marshal(tr)
	if err != nil {
		return err
	}
	next := filepath.Join(string(n), "next") // not package whole: a migration must not wait for fsync(2)
	if err := os.WriteFile(next, b, 0o600); err != nil {
		return err
	}
	return os.Rename(next, n.path(id.PID(tr.GetPid())))
}

func (n transitNotes) drop(pid id.PID) { _ = os.Remove(n.path(pid)) }

// get returns the record of a process, or nil.
func (n transitNotes) get(pid id.PID) *Transit {
	if n == "" {
		return nil
	}
	tr := &Transit{}
	if b, err := os.ReadFile(n.path(pid)); err != nil || proto.Unmarshal(b, tr) != nil || tr.expired() {
		return nil
	}
	return tr
}

// list returns all records.
func (n transitNotes) list() map[id.PID]*Transit {
	all := map[id.PID]*Transit{}
	pids, _ := proc.Numbers(string(n)) // an earlier release of the node daemon has no such directory
	for _, pid := range pids {
		if tr := n.get(id.PID(pid)); tr != nil {
			all[id.PID(pid)] = tr
		}
	}
	return all
}
