package service

import (
	"slices"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

func placedOn(place string, held ...id.Node) api.ServiceState {
	return clone(api.ServiceState{Units: map[string]api.ServiceUnit{"x": {Place: place}},
		Held: map[string][]id.Node{"x": held}})
}

func TestFailover(t *testing.T) {
	a := Around{Able: []id.Node{1, 2, 3}, Init: 1}
	fatal := failure{fatal: true, movable: true}
	for name, test := range map[string]struct {
		state api.ServiceState
		f     failure
		times int
		want  []id.Node
	}{
		"two crashes":   {placedOn("any", 1), failure{movable: true}, 2, []id.Node{1}},
		"three crashes": {placedOn("any", 1), failure{movable: true}, 3, []id.Node{2}},
		"failed start":  {placedOn("any", 1), fatal, 1, []id.Node{2}},
		"not enabled":   {placedOn("any", 1), failure{fatal: true}, 9, []id.Node{1}},
		"leader":        {placedOn("init", 1), fatal, 9, []id.Node{1}},
		"two copies":    {placedOn("any=2", 1, 2), fatal, 1, []id.Node{3, 2}},
	} {
		for range test.times {
			recordFailure(&test.state, "x", 1, test.f, a, time.Now())
		}
		if got := Wanted(&test.state, "x", a); !slices.Equal(got, test.want) {
			t.Errorf("%s: wanted on %v, not %v", name, got, test.want)
		}
	}
}

// A service that starts nowhere is tried on every node again and again, but ever more slowly.
func TestFailureBackoff(t *testing.T) {
	a, s, now := Around{Able: []id.Node{1, 2, 3}}, placedOn("any", 1), time.Now()
	starts := 0
	for end := now.Add(time.Hour); now.Before(end); starts++ {
		if starts > 120 {
			t.Fatalf("%d starts, and %v of the hour are left", starts, end.Sub(now))
		}
		at := s.Held["x"][0]
		due := recordFailures(&s, at, map[string]*failure{"x": {fatal: true, movable: true}}, a, now)
		if s.Held["x"] = Wanted(&s, "x", a); s.Held["x"][0] == at {
			now = due["x"]
		}
	}
	for _, n := range a.Able {
		if age := now.Sub(s.FailureOn("x", n).Last); age > 2*maxAvoidance {
			t.Errorf("node %d was last tried %v ago", n, age)
		}
	}
	if recordFailures(&s, 1, nil, a, now.Add(2*failureLifetime)); len(s.Failures) > 0 {
		t.Errorf("old failures remain: %v", s.Failures)
	}
}

func TestPlacementOverridesFailover(t *testing.T) {
	a, s := Around{Able: []id.Node{1, 2}, Init: 1}, placedOn("any", 1)
	recordFailure(&s, "x", 1, failure{fatal: true, movable: true}, a, time.Now())
	for place, want := range map[string]id.Node{"any": 2, "init": 1} {
		next := clone(s)
		next.Units["x"] = api.ServiceUnit{Place: place}
		if dropOutdatedMoves(&next, s.Units); Wanted(&next, "x", a)[0] != want {
			t.Errorf("%s: not wanted on node %d", place, want)
		}
	}
}
