package lock

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"ssi/internal/id"
)

var seedFlag = flag.Uint64("seed", 0, "replay this seed of TestSimulation")

const (
	simNodes, simOwners = 3, 2
	simBytes            = 4 // of the file; the cell after them stands for flock
	simFile             = "f"
)

// message is a request, its answer, or the claims that begin a connection.
type message struct {
	lock     Lock
	tag      uint64
	wait, ok bool
	claims   map[string][]Lock
}

// simNode keeps the rules of package client: it claims what it was granted, and asks again what was not answered.
type simNode struct {
	noted    *Table
	calls    [simOwners]*message
	up, down []message
	claimed  bool // from the present server
	// believes is the oracle: what its programs rely on, byte by byte and without a Table.
	believes [simOwners][simBytes + 1]Type
}

// simulation keeps those of package server: a new one answers nothing before all have claimed or are dead.
type simulation struct {
	*rand.Rand
	table *Table
	nodes [simNodes]simNode
	tag   uint64
	hasty bool // the fault: it does not wait for that
}

func (n *simNode) cells(l Lock) []Type {
	if l.Flock {
		return n.believes[l.Owner][simBytes:]
	}
	return n.believes[l.Owner][l.Start : l.End+1]
}

func (s *simulation) ask(node id.Node) {
	n, l := &s.nodes[node], span(node, Type(s.IntN(3)), s.Uint64N(simBytes), 0)
	l.End, l.Owner, l.Flock = l.Start+s.Uint64N(simBytes-l.Start), s.Uint64N(simOwners), s.IntN(3) == 0
	if n.calls[l.Owner] != nil {
		return
	}
	kept, cells := l, n.cells(l)
	if l.Flock && cells[0] != l.Type {
		kept.Type = Unlock
	}
	if kept.Type == Unlock {
		n.noted.Force(simFile, kept)
	}
	for i := range cells {
		cells[i] = min(cells[i], kept.Type)
	}
	s.tag++
	n.calls[l.Owner] = &message{lock: l, tag: s.tag, wait: s.IntN(2) == 0}
	n.up = append(n.up, *n.calls[l.Owner])
}

func (n *simNode) receive() bool {
	if len(n.down) == 0 {
		return false
	}
	m := n.down[0]
	n.down = n.down[1:]
	owner := slices.IndexFunc(n.calls[:], func(c *message) bool { return c != nil && c.tag == m.tag })
	if l := n.calls[owner].lock; m.ok {
		n.noted.Force(simFile, l)
		copy(n.cells(l), slices.Repeat([]Type{l.Type}, simBytes))
	}
	n.calls[owner] = nil
	return true
}

// connect loses what is under way.
func (s *simulation) connect(node id.Node) {
	n := &s.nodes[node]
	s.table.CancelAll(node)
	n.up, n.down = []message{{claims: map[string][]Lock{simFile: n.noted.Locks(simFile)}}}, nil
	for _, call := range n.calls {
		if call != nil {
			n.up = append(n.up, *call)
		}
	}
}

func (s *simulation) serve(node id.Node) bool {
	n := &s.nodes[node]
	recovering := !s.hasty && slices.ContainsFunc(s.nodes[:], func(n simNode) bool { return !n.claimed })
	if len(n.up) == 0 || recovering && n.up[0].claims == nil {
		return false
	}
	m := n.up[0]
	n.up = n.up[1:]
	var woken []Waiter
	var err error
	switch {
	case m.claims != nil:
		woken, n.claimed = s.table.Reclaim(node, m.claims), true
	case m.wait:
		m.ok, woken, err = s.table.Wait(simFile, m.lock, m.tag)
	default:
		woken, err = s.table.Set(simFile, m.lock)
		m.ok = err == nil
	}
	if m.ok || err != nil {
		n.down = append(n.down, m)
	}
	s.wake(woken)
	return true
}

func (s *simulation) wake(woken []Waiter) {
	for _, w := range woken {
		s.nodes[w.Node].down = append(s.nodes[w.Node].down, message{tag: w.Tag, ok: true})
	}
}

func (s *simulation) restart(node id.Node) {
	s.nodes[node] = simNode{noted: New(), claimed: true}
	s.wake(s.table.Reclaim(node, nil))
}

// exclusive checks that a writer is alone.
func (s *simulation) exclusive() error {
	for cell := range simBytes + 1 {
		var count [Write + 1]int
		for _, n := range s.nodes {
			for _, cells := range n.believes {
				count[cells[cell]]++
			}
		}
		if count[Write] > 0 && count[Write]+count[Read] > 1 {
			return fmt.Errorf("cell %d has %d writers and %d readers", cell, count[Write], count[Read])
		}
	}
	return nil
}

// settle delivers all. Then the server has just the locks that the nodes have noted, and nobody waits for nothing.
func (s *simulation) settle() error {
	for busy := true; busy; {
		busy = false
		for node := range id.Node(simNodes) {
			busy = s.serve(node) || s.nodes[node].receive() || busy
		}
	}
	for node, n := range s.nodes {
		noted, all := n.noted.Locks(simFile), s.table.Locks(simFile)
		if len(noted) != s.table.Count(id.Node(node)) ||
			slices.ContainsFunc(noted, func(l Lock) bool { return !slices.Contains(all, l) }) {
			return fmt.Errorf("node %d has %v, the server %v", node, noted, all)
		}
		for _, call := range n.calls {
			if call == nil {
				continue
			}
			if _, blocked := s.table.Test(simFile, call.lock); !blocked {
				return fmt.Errorf("%+v waits for nothing", call.lock)
			}
		}
	}
	return nil
}

func simulate(seed uint64, hasty bool) (err error) {
	s := &simulation{Rand: rand.New(rand.NewPCG(seed, 0)), table: New(), hasty: hasty}
	for node := range id.Node(simNodes) {
		s.restart(node)
	}
	for step := range 1000 {
		switch node, n := id.Node(s.IntN(simNodes)), s.IntN(100); {
		case n < 2:
			s.table = New()
			for node := range id.Node(simNodes) {
				s.nodes[node].claimed = false
				s.connect(node)
			}
		case n < 4:
			s.restart(node)
		case n < 7:
			s.connect(node)
		case n < 9:
			err = s.settle()
		case n < 40:
			s.ask(node)
		case n < 75:
			s.serve(node)
		default:
			s.nodes[node].receive()
		}
		if err == nil {
			err = s.exclusive()
		}
		if err != nil {
			return fmt.Errorf("-seed %d, step %d: %w", seed, step, err)
		}
	}
	return nil
}

// Locks exclude each other while messages are late or lost, nodes die, and new servers get the locks from their claims.
func TestSimulation(t *testing.T) {
	first, last := uint64(1), uint64(200)
	if *seedFlag != 0 {
		first, last = *seedFlag, *seedFlag
	}
	for seed := first; seed <= last; seed++ {
		if err := simulate(seed, false); err != nil {
			t.Fatal(err)
		}
	}
}

func TestSimulationCanFail(t *testing.T) {
	for seed := range uint64(20) {
		if simulate(seed, true) != nil {
			return
		}
	}
	t.Error("a server that grants before all have claimed is not found out")
}
