package service

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
)

func TestParsePlace(t *testing.T) {
	for text, want := range map[string]Place{
		"init": {Kind: PlaceInit}, "every": {Kind: PlaceEvery, Copies: int(id.MaxNode)}, "here": {Kind: PlaceHere}, "any": {Kind: PlaceAny, Copies: 1},
		"any=2": {Kind: PlaceAny, Copies: 2}, "7": {Node: 7},
	} {
		if got, err := ParsePlace(text); err != nil || got != want {
			t.Errorf("%s: %+v, %v", text, got, err)
		}
	}
	for _, text := range []string{"", "0", "-1", "any=", "any=0", "any=65", "init=2", "node2", " init", "99999999"} {
		if _, err := ParsePlace(text); err == nil || !strings.Contains(err.Error(), "place") {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestWanted(t *testing.T) {
	a := Around{Able: []id.Node{1, 2, 4}, Init: 2, Home: 1}
	held := map[string][]id.Node{"x": {4}, "busy": {1}}
	for _, c := range []struct {
		place string
		moved id.Node
		want  []id.Node
	}{
		{"4", 0, []id.Node{4}}, {"3", 0, nil}, {"here", 2, []id.Node{1}}, {"init", 0, []id.Node{2}}, {"init", 4, []id.Node{4}},
		{"any", 0, []id.Node{4}}, {"any", 1, []id.Node{1}}, {"any", 3, []id.Node{4}}, {"any=2", 0, []id.Node{4, 2}}, {"every", 4, []id.Node{4, 2, 1}}, {"any=9", 0, []id.Node{4, 2, 1}}, {"nonsense", 0, nil},
	} {
		s := &api.ServiceState{Units: map[string]api.ServiceUnit{"x": {Place: c.place}}, Held: held, Moved: map[string]id.Node{"x": c.moved}}
		if got := Wanted(s, "x", a); !slices.Equal(got, c.want) {
			t.Errorf("%s, moved to %d: %v, want %v", c.place, c.moved, got, c.want)
		}
	}
}

func TestHomeless(t *testing.T) {
	s := &api.ServiceState{Units: map[string]api.ServiceUnit{"a": {Place: "any"}, "b": {Place: "3"}, "c": {Place: "1"}}}
	if got := Homeless(s, Around{Able: []id.Node{1, 2}}); !slices.Equal(got, []string{"b"}) {
		t.Error(got)
	}
}

// TestNeverTwice: whatever dies, moves or is told late, no service runs on more nodes than its place says, and each runs in
// the end. Nodes are modelled as the rest of the package has them: they look at some past membership, write only if the
// state is the one they read, start what the state gives them, and end everything before others forget them. Two of them
// have roots of their own, whose files change.
func TestNeverTwice(t *testing.T) {
	for seed := range uint64(300) {
		simulate(t, rand.New(rand.NewPCG(seed, 0)), fmt.Sprintf("seed %d", seed))
	}
}

func simulate(t *testing.T, r *rand.Rand, seed string) {
	t.Helper()
	const nodes = 5
	places := []string{"init", "any", "any=2", "3", "here", "every"}
	s := api.ServiceState{}
	s = clone(s)
	for i, p := range places {
		s.Units[fmt.Sprint("s", i)] = api.ServiceUnit{Place: p}
	}
	up := map[id.Node]bool{1: true, 2: true, 3: true, 4: true, 5: true}
	around := func() Around {
		a := Around{Home: 1}
		for n := id.Node(1); n <= nodes; n++ {
			if up[n] {
				a.Able = append(a.Able, n)
			}
		}
		a.Init = a.Able[0]
		return a
	}
	files := map[id.Node]map[string]api.ServiceUnit{4: maps.Clone(s.Units), 5: {}}
	seen := map[id.Node]map[string]api.ServiceUnit{}
	runs := map[string]map[id.Node]bool{}
	for name := range s.Units {
		runs[name] = map[id.Node]bool{}
	}
	past := []Around{around()}
	look := func(n id.Node, a Around) {
		next := clone(s)
		if own, ok := files[n]; ok {
			declare(&next, n, own, seen[n])
			seen[n] = maps.Clone(own)
			for name := range runs {
				if _, placed := own[name]; !placed { // it goes on as any other of that node
					delete(runs[name], n)
				}
			}
		}
		take, leave := Decide(&next, n, a)
		for _, name := range take {
			hold(&next, name, n, true)
		}
		s = next
		for _, name := range leave { // it stops before the others are told
			delete(runs[name], n)
			hold(&s, name, n, false)
		}
		for name, held := range s.Held {
			if !slices.Contains(held, n) || runs[name][n] || len(held) > copiesOf(s.Units[name]) {
				continue
			}
			if runs[name][n] = true; len(runs[name]) > copiesOf(s.Units[name]) {
				t.Fatalf("%s: node %d starts %s (%s), which runs on %v", seed, n, name, s.Units[name].Place, runs[name])
			}
		}
	}
	for range 200 {
		n := id.Node(1 + r.IntN(nodes))
		switch r.IntN(9) {
		case 0: // it dies; the others forget it later
			if len(around().Able) > 1 {
				up[n] = false
				delete(seen, n)
				for _, on := range runs {
					delete(on, n)
				}
			}
		case 1:
			if !up[n] {
				forget(&s, n)
				up[n] = true
			}
		case 2:
			s.Moved[fmt.Sprint("s", r.IntN(len(places)))] = n
		case 3:
			s.Units["s0"] = api.ServiceUnit{Place: places[r.IntN(len(places))]}
		case 4:
			name := fmt.Sprint("s", r.IntN(len(places)))
			if own, ok := files[n]; ok {
				if delete(own, name); r.IntN(2) == 0 {
					own[name] = api.ServiceUnit{Place: places[r.IntN(len(places))]}
				}
			}
		default:
			if up[n] {
				look(n, past[r.IntN(len(past))])
			}
		}
		past = append(past, around())
	}
	for n := id.Node(1); n <= nodes; n++ {
		if !up[n] {
			forget(&s, n)
		}
	}
	a := around()
	for range 3 {
		for _, n := range a.Able {
			look(n, a)
		}
	}
	for name := range s.Units {
		if want := Wanted(&s, name, a); len(want) != len(runs[name]) {
			t.Fatalf("%s: %s (%s) runs on %v, and should on %v", seed, name, s.Units[name].Place, runs[name], want)
		}
	}
}
