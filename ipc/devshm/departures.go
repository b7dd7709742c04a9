package devshm

import (
	"context"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
)

// A regular file in the root gets another home when a copy there takes over its name (decision 0113). This file has
// the states of such a departure, and their effect on requests.

type departureState uint8

const (
	reserved  departureState = iota // the file is being copied
	disturbed                       // it was used meanwhile, so the departure fails
	sealed                          // the copy is complete, and requests wait
	committed                       // the copy is about to get the name
	departed                        // it has the name, so requests fail with ESTALE and the kernel looks again
)

// departure is a file that leaves this node.
type departure struct {
	token string
	owner int // the process that decides; 0 if that is this one, or unknown
	node  uint64
	name  string
	ended chan struct{}

	// These are guarded by departures.mu.
	state  departureState
	copy   uint64 // from the state sealed on
	unlock func() // lets renames of the name continue; may be nil
}

// subject is a file, or a name in the root.
type subject struct {
	node uint64
	name string
}

func (d *departure) subjects() []subject { return []subject{{node: d.node}, {name: d.name}} }

// departures has the files that leave this node.
type departures struct {
	commits chan struct{} // of capacity 1: there is a new committed one
	sealing sync.Mutex    // is held while the state sealed is entered or left

	mu     sync.Mutex
	all    map[subject]*departure
	active map[subject]int // the requests in progress
}

func newDepartures() *departures {
	return &departures{commits: make(chan struct{}, 1), all: map[subject]*departure{}, active: map[subject]int{}}
}

// add begins a departure. It reports false if the file is in use, or is past its reservation in another departure.
func (t *departures) add(d *departure) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range d.subjects() {
		if other := t.all[s]; t.active[s] > 0 || other != nil && other.state >= sealed {
			return false
		}
	}
	d.ended = make(chan struct{})
	for _, s := range d.subjects() {
		if other := t.all[s]; other != nil {
			other.state = disturbed
		}
		t.all[s] = d
	}
	return true
}

// list returns copies of the departures that match.
func (t *departures) list(match func(*departure) bool) (found []departure) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for s, d := range t.all {
		if s.node != 0 && match(d) {
			found = append(found, *d)
		}
	}
	return found
}

// advance updates some departures that have the state from. It changes all of them or none.
func (t *departures) advance(from departureState, updated ...departure) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, u := range updated {
		if d := t.all[subject{node: u.node}]; d == nil || d.token != u.token || d.state != from {
			return false
		}
	}
	for _, u := range updated {
		d := t.all[subject{node: u.node}]
		d.state, d.copy, d.unlock = u.state, u.copy, u.unlock
	}
	return true
}

// end lets the waiting requests continue. A file that has left stays listed until forget.
func (t *departures) end(u departure, left bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := t.all[subject{node: u.node}]
	if d == nil || d.token != u.token || d.state == departed {
		return
	}
	for _, s := range d.subjects() {
		if t.all[s] == d {
			delete(t.all, s)
		}
	}
	if left {
		d.state, t.all[subject{node: d.node}] = departed, d
	}
	if close(d.ended); d.unlock != nil {
		d.unlock()
	}
}

func (t *departures) forget(node uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.all, subject{node: node})
}

func (t *departures) pending() bool {
	return len(t.list(func(d *departure) bool { return d.state != departed })) > 0
}

func (t *departures) has(node uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.all[subject{node: node}] != nil
}

// admit must precede a request that could notice or spoil a copy, and done must follow it. admit calls blocking
// before it waits.
func (t *departures) admit(ctx context.Context, blocking func(), subjects ...subject) (done func(), _ error) {
	for {
		ended, err := t.tryAdmit(subjects)
		if ended == nil && err == nil {
			return func() { t.finish(subjects) }, nil
		} else if err != nil {
			return nil, err
		}
		blocking()
		select {
		case <-ended:
		case <-ctx.Done():
			return nil, ioError("the file is moving to another node")
		}
	}
}

func (t *departures) tryAdmit(subjects []subject) (wait <-chan struct{}, _ error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range subjects {
		if d := t.all[s]; d != nil && d.state == departed {
			return nil, unix.ESTALE
		} else if d != nil && d.state >= sealed {
			return d.ended, nil
		}
	}
	for _, s := range subjects {
		if d := t.all[s]; d != nil {
			d.state = disturbed
		}
		t.active[s]++
	}
	return nil, nil
}

func (t *departures) finish(subjects []subject) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range subjects {
		if t.active[s]--; t.active[s] == 0 {
			delete(t.active, s)
		}
	}
}

// removesSealed reports whether a request is the target's removal of a file whose name it has taken over.
func (t *departures) removesSealed(r *Request, own func(told uint64) uint64) bool {
	if fuse.Op(r.GetOp()) != fuse.Unlink || r.GetOnly() == 0 {
		return false
	}
	node := r.GetOnly()
	if homeOf(node) != 0 {
		node = own(node)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	d := t.all[subject{node: node}]
	return d != nil && d.state >= sealed
}

// changedBy returns what a request changes.
func changedBy(r *Request) (subjects []subject) {
	addName := func(dir uint64, name []byte) {
		if dir == fuse.Root {
			subjects = append(subjects, subject{name: string(name)})
		}
	}
	switch op := fuse.Op(r.GetOp()); op {
	case fuse.Unlink:
		addName(r.GetNode(), r.GetName())
	case fuse.Rename:
		addName(r.GetNode(), r.GetName())
		addName(r.GetNode2(), r.GetName2())
	case fuse.Link, fuse.Setattr, fuse.Write, fuse.Fallocate, fuse.Setxattr, fuse.Removexattr, fuse.Ioctl:
		if op != fuse.Ioctl || r.GetFlags() == unix.FS_IOC_SETFLAGS || r.GetFlags() == setXflags {
			subjects = append(subjects, subject{node: r.GetNode()})
		}
	}
	return subjects
}
