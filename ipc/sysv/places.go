package sysv

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"

	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/internal/whole"
)

// An object keeps its identifier when it moves to another node's kernel (decision 0112). The kernels' tables say where
// it is, except during the move.

// phase is how far a move has come on one of its two nodes.
type phase string

const (
	// On the target.
	arriving  phase = "arriving"  // the copy may be incomplete
	copied    phase = "copied"    // it waits for the commit of a job
	committed phase = "committed" // the source is being asked to remove the original
	// On the source.
	leaving phase = "leaving"
	left    phase = "left" // the original is removed, but may still be attached
)

// move is a node's record of a move.
type move struct {
	Phase phase
	Peer  id.Node
	Token uint64
	// Description is the original's structure of IPC_STAT, and Digest that of its contents.
	Description, Digest []byte
	// Tasks has startOf for the frozen copies of a job's processes on the target, by PID.
	Tasks   map[int32]string
	Job     bool
	Members []int32 // of the job, on the target
	// Closed says that the source has taken away the permissions of the original.
	Closed bool
}

// record is what outlives iod.
type record struct {
	Moves map[object]move
	// Away has the objects that this node has created and that may be elsewhere. Known says that all members have been
	// asked for them since the boot.
	Away  map[object]bool
	Known bool
	// Hints has the last known nodes of objects that have moved.
	Hints map[object]id.Node
	// Creators has shm_cpid for the segments that have arrived.
	Creators map[object]int32
	// Announced says that some object in the cluster has moved since the boot, or was about to.
	Announced bool
}

// places knows which objects this node has, and delays the calls on those that are moving.
type places struct {
	self id.Node
	path string

	mu sync.Mutex
	record
	changed    chan struct{} // closed by the next change
	departures uint64        // changes before an object is removed here
	calls      map[*admitted]bool
}

// admitted is a call that is using an object.
type admitted struct {
	object
	cancel context.CancelFunc // nil unless it may wait
}

func (o object) MarshalText() ([]byte, error) {
	return fmt.Appendf(nil, "%s/%d", o.kind, o.identifier), nil
}

func (o *object) UnmarshalText(text []byte) error {
	kind, number, _ := strings.Cut(string(text), "/")
	n, err := strconv.ParseInt(number, 10, 32)
	if *o = (object{kind, int32(n)}); err == nil && o.place() < 0 {
		return errRequest
	}
	return err
}

// place returns that of the object's kind in layouts, or -1.
func (o object) place() int {
	for i, l := range layouts() {
		if l.name == o.kind {
			return i
		}
	}
	return -1
}

func (o object) home() id.Node { return call.Home(o.identifier) }

func (o object) describe() []byte { return layouts()[o.place()].describe(o.identifier) }

func (p *places) open(self id.Node, path string) error {
	p.self, p.path, p.changed, p.departures = self, path, make(chan struct{}), rand.Uint64()
	p.calls = map[*admitted]bool{}
	p.record = record{Moves: map[object]move{}, Away: map[object]bool{}, Hints: map[object]id.Node{},
		Creators: map[object]int32{}}
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return json.Unmarshal(text, &p.record)
}

// update changes the record and stores it. After an error, only this daemon knows of the change.
func (p *places) update(change func(*record)) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	change(&p.record)
	p.departures++
	p.wake()
	text, err := json.Marshal(p.record)
	if err != nil {
		return err
	}
	return whole.Write(p.path, 0o600, text)
}

// wake ends the waits for a change. p.mu is held.
func (p *places) wake() {
	close(p.changed)
	p.changed = make(chan struct{})
}

func (p *places) setMove(o object, m move) error { return p.update(func(r *record) { r.Moves[o] = m }) }

// read calls f with the record locked.
func (p *places) read(f func(*record)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f(&p.record)
}

// moveOf returns the move of an object. Its Phase is empty if there is none.
func (p *places) moveOf(o object) (m move) {
	p.read(func(r *record) { m = r.Moves[o] })
	return m
}

func (m move) inProgress() bool { return m.Phase != "" && m.Phase != left }

// await returns with p.mu held when done reports true, or without it if ctx ends.
func (p *places) await(ctx context.Context, done func() bool) error {
	for p.mu.Lock(); !done(); p.mu.Lock() {
		changed := p.changed
		p.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// answers reports whether this node's kernel has an object, or is right to say that it does not exist. p.mu is held.
func (p *places) answers(o object) bool {
	return o.home() == 0 ||
		p.Moves[o].Phase == "" && (o.home() == p.self && p.Known && !p.Away[o] || o.describe() != nil)
}

// atHome reports whether local calls on an object can be left to the kernel.
func (p *places) atHome(o object) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return o.home() == 0 || o.home() == p.self && p.answers(o)
}

// enter waits while an object is moving. It returns nil if the object may be on another node. Otherwise the object
// stays until leave is called. cancel, if not nil, is called when it is about to move.
func (p *places) enter(ctx context.Context, o object, cancel context.CancelFunc) (leave func(), _ error) {
	if err := p.await(ctx, func() bool { return !p.Moves[o].inProgress() }); err != nil {
		return nil, err
	}
	defer p.mu.Unlock()
	if !p.answers(o) {
		return nil, nil
	}
	a := &admitted{o, cancel}
	p.calls[a] = true
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if delete(p.calls, a); p.Moves[o].inProgress() {
			p.wake()
		}
	}, nil
}

// quiesce ends the calls that wait for a leaving object, and waits for the others.
func (p *places) quiesce(ctx context.Context, o object) error {
	err := p.await(ctx, func() (idle bool) {
		idle = true
		for a := range p.calls {
			if a.object == o {
				if idle = false; a.cancel != nil {
					a.cancel()
				}
			}
		}
		return idle
	})
	if err == nil {
		p.mu.Unlock()
	}
	return err
}

// hides reports whether the kernel's entry for an object is not to be listed.
func (p *places) hides(o object) bool {
	m := p.moveOf(o)
	return m.Phase != "" && m.Phase != leaving
}
