package names

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"ssi/internal/id"
	"ssi/internal/retry"
)

var seeds = flag.Int("seeds", 8, "the number of schedules in TestSimulation")

// simulation has programs create, remove, move and look up a few names while nodes fail.
type simulation struct {
	*world
	removals  map[string]int // counts how often each name has ceased to exist; guarded by world.mu
	successes int
}

const simulatedNodes = 5

// holders returns the members that have a name. world.mu is held.
func (s *simulation) holders(name string) (nodes []id.Node) {
	for _, n := range slices.Sorted(maps.Keys(s.members)) {
		if s.machines[n].names[name] {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// program is one operation on a node.
type program struct {
	*daemon
	ctx  context.Context // ends no later than the daemon
	s    *simulation
	life id.Incarnation
	name string
}

func (s *simulation) program(n id.Node, name string) (p program) {
	s.do(func() { p = program{s.machines[n].daemon, s.machines[n].daemon.ctx, s, s.members[n], name} })
	return p
}

// runs reports whether the program's daemon and membership have lasted. world.mu is held.
func (p program) runs() bool {
	return p.ctx.Err() == nil && p.life != 0 && p.s.members[p.self] == p.life
}

// find checks that a name that exists throughout is not reported as missing, even on a node that was declared dead.
func (p program) find() {
	s, removals := p.s, -1
	s.do(func() {
		if len(s.holders(p.name)) > 0 {
			removals = s.removals[p.name]
		}
	})
	found, err := p.table.Find(p.ctx, p.name)
	s.do(func() {
		if err == nil && p.ctx.Err() == nil && found.Node == 0 && s.removals[p.name] == removals {
			s.t.Errorf("node %d misses %s, which is on %v", p.self, p.name, s.holders(p.name))
		}
	})
}

// create claims the name, and creates it on home. If home is another node, that is a link in /dev/shm.
func (p program) create(home id.Node) {
	s := p.s
	found, release, err := p.table.Claim(p.ctx, p.name)
	if err != nil {
		return
	}
	defer release()
	if found.Node != 0 {
		return
	}
	p.give(home, func(there program) {
		if others := s.holders(p.name); len(others) > 0 {
			s.t.Errorf("node %d creates %s, which is on %v", p.self, p.name, others)
		}
		there.names[p.name] = true
		s.successes++
	})
}

// give has a node execute change, which gives it the program's name.
func (p program) give(home id.Node, change func(there program)) {
	there := p.s.program(home, p.name)
	release := func() {}
	if p.s.pause(); home != p.self && there.table.record != nil {
		var err error
		if release, err = there.table.Receive(there.ctx, p.name); err != nil {
			return
		}
	}
	p.s.do(func() {
		// An earlier release neither announces the name nor has it announced. TestGave covers one new side.
		if p.runs() && there.runs() && (home == p.self || there.table.record != nil && p.table.record != nil) {
			change(there)
		}
	})
	release()
	_ = p.table.Gave(p.daemon.ctx, p.name, home)
}

// move renames a file of this node over that of another.
func (p program) move() {
	found, release, err := p.table.Claim(p.ctx, p.name)
	if err != nil {
		return
	}
	defer release()
	if found.Node == 0 || found.Node == p.self {
		return
	}
	old := p.s.program(found.Node, p.name)
	p.give(p.self, func(program) {
		if old.runs() && old.names[p.name] {
			old.table.Moved(p.name)
			p.names[p.name] = true
			delete(old.names, p.name)
		}
	})
}

func (p program) remove() {
	p.s.do(func() {
		if p.names[p.name] {
			delete(p.names, p.name)
			p.s.removals[p.name]++
		}
	})
	if p.s.random(4) > 0 { // otherwise only a scan notices it
		p.table.notice(vanishing, p.name)
	}
}

// fail injects one fault. Daemons restart as an earlier release only if mixed is set.
func (s *simulation) fail(mixed bool) {
	n := id.Node(1 + s.random(simulatedNodes))
	if s.random(2) == 0 {
		old := mixed && s.random(3) == 0
		s.do(func() { s.restart(n, old) })
		return
	}
	cut := slices.Compact([]id.Node{n, id.Node(1 + s.random(2))}) // often with the index node
	each := func(f func(id.Node, *machine)) {
		s.do(func() {
			for _, n := range cut {
				f(n, s.machines[n])
			}
		})
		_ = retry.Pause(s.ctx, time.Duration(s.random(int(150*time.Millisecond))))
	}
	each(func(_ id.Node, m *machine) { m.cut = true })
	each(func(_ id.Node, m *machine) { m.leased = false })
	each(func(n id.Node, m *machine) {
		for name := range m.names {
			s.removals[name]++
		}
		clear(m.names)
		delete(s.members, n)
		s.publish()
	})
	each(func(n id.Node, m *machine) {
		m.cut, s.members[n] = false, id.Incarnation(s.epoch)
		s.publish()
	})
	for range retry.Until(s.ctx, time.Millisecond, time.Millisecond) {
		if !slices.ContainsFunc(cut, func(n id.Node) bool { return !s.program(n, "").Leased() }) {
			return
		}
	}
}

// TestSimulation checks that names stay exclusive and are never wrongly missing. The seed determines the faults and
// delays, but not the order of goroutines within one instant.
func TestSimulation(t *testing.T) {
	for seed := range uint64(*seeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { synctest.Test(t, func(t *testing.T) { simulate(t, seed) }) })
	}
}

func simulate(t *testing.T, seed uint64) {
	s := &simulation{world: newWorld(t, seed, simulatedNodes), removals: map[string]int{}}
	s.do(func() { s.lossy = true })
	running, stop := context.WithTimeout(s.ctx, 2*time.Second)
	defer stop()
	began := time.Now()
	var programs sync.WaitGroup
	for i := range 2 * simulatedNodes {
		programs.Go(func() {
			for ; running.Err() == nil; s.pause() {
				// New names keep coming, because a lookup of a much used one queries nearly all nodes anyway.
				name := fmt.Sprint(int(time.Since(began)/(20*time.Millisecond)) - s.random(4))
				p := s.program(id.Node(1+i%simulatedNodes), name)
				var cancel func()
				p.ctx, cancel = context.WithTimeout(p.ctx, 60*time.Millisecond)
				switch s.random(8) {
				case 0, 1:
					p.create(p.self)
				case 2:
					p.create(id.Node(1 + s.random(simulatedNodes)))
				case 3:
					p.move()
				case 4, 5:
					p.remove()
				default:
					p.find()
				}
				cancel()
			}
		})
	}
	for retry.Pause(running, time.Duration(s.random(600))*time.Millisecond) == nil {
		s.fail(seed%2 == 1)
	}
	programs.Wait()
	if s.successes == 0 {
		t.Error("no name was ever created")
	}
}
