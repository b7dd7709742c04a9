package service

import (
	"cmp"
	"maps"
	"slices"

	"ssi/internal/api"
	"ssi/internal/id"
)

// Around is what a decision depends on besides the state.
type Around struct {
	Able []id.Node // nodes that may run services now, by number
	Init id.Node   // that holds init
	Home id.Node   // that has the root on its disk; 0: none
}

// Wanted is the nodes where a service should run, as every node finds them from the same state.
func Wanted(s *api.ServiceState, name string, a Around) []id.Node {
	u, ok := s.Units[name]
	p, err := ParsePlace(u.Place)
	if !ok || err != nil {
		return nil
	}
	first, copies := p.Node, 1
	switch p.Kind {
	case PlaceHere:
		first = cmp.Or(a.Home, a.Init)
	case PlaceInit:
		first = a.Init
	case PlaceAny, PlaceEvery:
		copies = p.Copies
	}
	able := slices.DeleteFunc(slices.Clone(a.Able), func(n id.Node) bool { return !agrees(s, name, n) })
	if only := p.Kind == "" || p.Kind == PlaceHere && a.Home != 0; only {
		if slices.Contains(able, first) {
			return []id.Node{first}
		}
		return nil
	}
	if moved := s.Moved[name]; slices.Contains(able, moved) {
		first = moved
	}
	load := loadOf(s)
	// Who has it keeps it, the first one before all; then come those that have the least.
	rank := func(n id.Node) int {
		held := slices.Index(s.Held[name], n)
		switch {
		case n == first:
			return -len(s.Held[name]) - 1
		case held >= 0:
			return held - len(s.Held[name])
		}
		return load[n]
	}
	slices.SortStableFunc(able, func(x, y id.Node) int { return cmp.Compare(rank(x), rank(y)) })
	return able[:min(copies, len(able))]
}

// loadOf returns the number of services that each node holds.
func loadOf(s *api.ServiceState) map[id.Node]int {
	load := map[id.Node]int{}
	for _, nodes := range s.Held {
		for _, n := range nodes {
			load[n]++
		}
	}
	return load
}

// Decide is what a node does about its services: which it takes, for there is room, and which it gives up.
func Decide(s *api.ServiceState, self id.Node, a Around) (take, leave []string) {
	for name := range s.Units {
		want, held := Wanted(s, name, a), s.Held[name]
		if wanted := slices.Contains(want, self); wanted && !slices.Contains(held, self) &&
			len(held) < copiesOf(s.Units[name]) && !groupArriving(s, name, self, a) {
			take = append(take, name)
		}
	}
	for name, held := range s.Held {
		if slices.Contains(held, self) && !slices.Contains(Wanted(s, name, a), self) {
			leave = append(leave, name)
		}
	}
	slices.Sort(take)
	slices.Sort(leave)
	return take, leave
}

// Homeless is the services that no node can run now.
func Homeless(s *api.ServiceState, a Around) (names []string) {
	for name := range s.Units {
		if len(Wanted(s, name, a)) == 0 {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// hold notes that a node may run a service, or that it does no more.
func hold(s *api.ServiceState, name string, n id.Node, on bool) {
	if !on {
		noteStart(s, name, n, "", false)
	}
	held := slices.DeleteFunc(slices.Clone(s.Held[name]), func(o id.Node) bool { return o == n })
	if on {
		held = append(held, n)
	}
	if len(held) == 0 {
		delete(s.Held, name)
		return
	}
	s.Held[name] = held
}

// noteStart notes what came of the start of a service on a node, or that it has not tried yet.
func noteStart(s *api.ServiceState, name string, n id.Node, failure string, tried bool) {
	results := map[id.Node]string{n: failure}
	for other, failure := range s.Started[name] {
		if other != n {
			results[other] = failure
		}
	}
	if !tried {
		delete(results, n)
	}
	if len(results) == 0 {
		delete(s.Started, name)
		return
	}
	s.Started[name] = results
}

// forget takes a node out of the state that runs no service any more. What was moved there does not go back.
func forget(s *api.ServiceState, n id.Node) {
	maps.DeleteFunc(s.Moved, func(_ string, to id.Node) bool { return to == n })
	s.Nodes = slices.DeleteFunc(slices.Clone(s.Nodes), func(o id.Node) bool { return o == n })
	delete(s.Own, n)
	delete(s.Lives, n)
	for name := range s.Held {
		hold(s, name, n, false)
	}
}

// dropOutdatedMoves forgets the moves of the services whose placement differs from before.
func dropOutdatedMoves(s *api.ServiceState, before map[string]api.ServiceUnit) {
	maps.DeleteFunc(s.Moved, func(name string, _ id.Node) bool {
		old, known := before[name]
		return known && old.Place != s.Units[name].Place
	})
}
