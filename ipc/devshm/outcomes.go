package devshm

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/cfs/journal"
	"ssi/internal/fuse"
	"ssi/internal/wire"
)

// keptOutcomes is the name under which PID 1 stores the journal of an outcomeTable.
const keptOutcomes = "outcomes of /dev/shm"

// outcomeTable makes changes to this node's files take effect once, although their requests are repeated after iod is
// killed on either node. It records a change before making it. If the daemon dies before it has recorded the result,
// the next one examines the file. A nil table, like a nil Origin, records nothing.
type outcomeTable struct {
	mu      sync.Mutex // held during a change, so that no other can hide its effect
	journal *journal.Table
	nodes   map[uint32]*nodeOutcomes
}

// nodeOutcomes has the outcomes that one node may still ask for.
type nodeOutcomes struct {
	mount, started uint64 // from its latest Origin
	byUnique       map[uint64]*Outcome
}

func outcomeKey(o *Outcome) []byte {
	return wire.Append(nil, [2]uint64{uint64(o.GetOrigin().GetNode()), o.GetOrigin().GetUnique()})
}

// restore loads the journal. examine completes an interrupted outcome, and reports whether it has had an effect.
func (t *outcomeTable) restore(j *journal.Table, examine func(*Outcome) bool) error {
	t.journal, t.nodes = j, map[uint32]*nodeOutcomes{}
	for key, value := range j.All() {
		o := &Outcome{}
		if err := proto.Unmarshal(value, o); err != nil {
			return fmt.Errorf("outcome %x is damaged: %w", key, err)
		}
		t.node(o.GetOrigin()).mount = o.GetOrigin().GetMount()
		if !o.GetDone() && !examine(o) {
			t.forget(o)
			continue
		}
		o.Done = true
		if err := t.save(o); err != nil {
			return err
		}
	}
	return nil
}

func (t *outcomeTable) node(from *Origin) *nodeOutcomes {
	if t.nodes[from.GetNode()] == nil {
		t.nodes[from.GetNode()] = &nodeOutcomes{byUnique: map[uint64]*Outcome{}}
	}
	return t.nodes[from.GetNode()]
}

func (t *outcomeTable) save(o *Outcome) error {
	value, err := proto.Marshal(o)
	if err == nil {
		err = t.journal.Put(outcomeKey(o), value)
	}
	if err == nil {
		t.node(o.GetOrigin()).byUnique[o.GetOrigin().GetUnique()] = o
	}
	return err
}

func (t *outcomeTable) forget(o *Outcome) {
	delete(t.node(o.GetOrigin()).byUnique, o.GetOrigin().GetUnique())
	_ = t.journal.Delete(outcomeKey(o)) // it succeeds even in a full table
}

// find returns the outcome of an earlier attempt, or nil. It fails for a late request from a daemon whose successor
// has already asked.
func (t *outcomeTable) find(from *Origin) (*Outcome, error) {
	if t == nil || from == nil {
		return nil, nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.findLocked(from)
}

// findLocked also forgets the outcomes of the requests that the node has answered.
func (t *outcomeTable) findLocked(from *Origin) (*Outcome, error) {
	n := t.node(from)
	rebooted := n.mount != from.GetMount()
	if !rebooted && from.GetStarted() < n.started {
		return nil, unix.EIO
	}
	n.mount, n.started = from.GetMount(), from.GetStarted()
	for unique, o := range n.byUnique {
		_, pending := slices.BinarySearch(from.GetPending(), unique)
		if rebooted || unique < from.GetAnsweredBelow() && !pending {
			t.forget(o)
		}
	}
	return n.byUnique[from.GetUnique()], nil
}

// apply makes a change, unless it returns the outcome of an earlier attempt. plan describes the change, and do makes
// it. They must not wait for another node, unless the outcome is Shared.
func (t *outcomeTable) apply(from *Origin, plan func() *Outcome, do func(*Outcome) error) (*Outcome, error) {
	if t == nil || from == nil {
		return nil, do(&Outcome{})
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if earlier, err := t.findLocked(from); earlier != nil || err != nil {
		return earlier, err
	}
	o := plan()
	o.Origin = &Origin{Node: from.GetNode(), Mount: from.GetMount(), Unique: from.GetUnique()}
	if t.save(o) != nil {
		return nil, unix.ENOSPC
	}
	if o.GetShared() {
		o = proto.CloneOf(o)
		t.mu.Unlock()
		err := do(o)
		if t.mu.Lock(); err != nil {
			return nil, err // the file may have grown, so the outcome stays
		}
	} else if err := do(o); err != nil {
		t.forget(o)
		return nil, err
	}
	o.Done = true
	_ = t.save(o) // otherwise the next daemon examines the file
	return nil, nil
}

// changeName calls do once to give a name to the file target. A target of 0 stands for any change of the name.
func (t *tmpfs) changeName(from *Origin, dir uint64, name string, target uint64, do func() error) error {
	_, err := t.outcomes.apply(from, func() *Outcome {
		return &Outcome{Op: uint32(fuse.Link), Node: dir, Name: []byte(name), Before: t.nodeNamed(dir, name),
			After: target, Replaced: from.GetReplaced()}
	}, func(*Outcome) error { return do() })
	return err
}

// changeXattr calls do once to set or remove an extended attribute.
func (t *tmpfs) changeXattr(r *Request, do func() error) error {
	_, err := t.outcomes.apply(r.GetOrigin(), func() *Outcome {
		o := &Outcome{Op: uint32(fuse.Setxattr), Node: r.GetNode(), Name: r.GetName()}
		o.Before = t.countXattr(o)
		return o
	}, func(*Outcome) error { return do() })
	return err
}

// nodeNamed returns the ID of the file that has a name, or 0.
func (t *tmpfs) nodeNamed(dir uint64, name string) uint64 {
	a, _ := t.lookup(dir, name)
	return a.GetNode()
}

// countXattr returns 1 if the attribute of an outcome exists, and otherwise 0.
func (t *tmpfs) countXattr(o *Outcome) uint64 {
	if errors.Is(t.with(o.GetNode(), func(fd int) error {
		_, err := unix.Getxattr(pathOf(fd), string(o.GetName()), nil)
		return err
	}), unix.ENODATA) {
		return 0
	}
	return 1
}

// examine implements the parameter of outcomeTable.restore. A change that has left no trace is safe to repeat.
func (t *tmpfs) examine(o *Outcome) bool {
	switch fuse.Op(o.GetOp()) {
	case fuse.Write:
		a, _ := t.stat(o.GetNode())
		o.After, o.Interrupted = min(o.GetAfter(), a.GetSize()), true
		return o.GetAfter() > o.GetBefore()
	case fuse.Setxattr:
		return t.countXattr(o) != o.GetBefore()
	}
	now := t.nodeNamed(o.GetNode(), string(o.GetName()))
	return now != o.GetBefore() && (o.GetAfter() == 0 || o.GetAfter() == now)
}
