package service

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

// What one node finds in its unit files all get to know: the others have systemd read them, once those have had time to
// see them. Two nodes that go on to see different files do not have systemd read them for ever.
func TestCompare(t *testing.T) {
	read := 0
	s := New(Config{Prepare: func(context.Context) error { return nil }})
	s.reload = func(context.Context) error { read++; return nil }
	root, now := api.RootInfo{Node: 1}, time.Now()
	look := func(next *api.ServiceState, own found) {
		t.Helper()
		var wg sync.WaitGroup
		s.compare(t.Context(), &wg, now, next, own, root)
		wg.Wait()
	}
	state := clone(api.ServiceState{Nodes: []id.Node{1, 2}})
	look(&state, found{Stamp: "a"})
	if state.Stamp != "a" || read != 0 {
		t.Errorf("the first: %+v, read %d times", state, read)
	}
	// It had no place, and may run where the root is: there it has to stop first.
	own := found{Stamp: "b", Units: map[string]api.ServiceUnit{"x": {Place: "2"}}}
	look(&state, own)
	if state.Stamp != "b" || len(state.Units) != 1 || !slices.Equal(state.Held["x"], []id.Node{1}) {
		t.Errorf("its own news: %+v", state)
	}
	// So it is where no node has the root on its disk: the node with all others has it until it has stopped there.
	outside := clone(api.ServiceState{Nodes: []id.Node{1, 2}, Held: map[string][]id.Node{api.ServiceOthers: {2}}})
	var wg sync.WaitGroup
	New(s.Config).compare(t.Context(), &wg, now, &outside, own, api.RootInfo{Outside: true})
	if !slices.Equal(outside.Held["x"], []id.Node{2}) {
		t.Errorf("without a node that has the root: %+v", outside)
	}
	// Another node has news.
	state.Stamp = "c"
	look(&state, own)
	if now = now.Add(settleTime); read != 0 {
		t.Error("files are read before they are seen")
	}
	look(&state, own)
	if read != 1 || state.Stamp != "c" {
		t.Errorf("read %d times, %+v", read, state)
	}
	own.Stamp = "c"
	look(&state, own)
	for range 100 { // that node insists on something else
		state.Stamp = "d"
		now = now.Add(settleTime)
		look(&state, own)
	}
	if read > 1+2*maxDisputes+1 {
		t.Errorf("read %d times", read)
	}
}

// A node that loses the others ends what another one may start, and nothing else.
func TestOnce(t *testing.T) {
	f := found{Units: map[string]api.ServiceUnit{"web": {Place: PlaceEvery}, "db": {Place: "any"}}}
	if got := f.once([]string{"db", api.ServiceOthers, "web"}); !slices.Equal(got, []string{"db", api.ServiceOthers}) {
		t.Errorf("it ends %v", got)
	}
}
