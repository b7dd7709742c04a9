package monitor

import (
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

// A ServiceEvent is a failure of a placed service, or a change of its nodes.
type ServiceEvent struct {
	Time    time.Time `json:"time"`
	Service string    `json:"service"`
	Node    id.Node   `json:"node"`
	Kind    string    `json:"kind"` // failed, left or placed
	Cause   string    `json:"cause,omitempty"`
	Count   int       `json:"count,omitempty"` // of recent failures on the node
}

// serviceLog derives events from successive states in the registry.
type serviceLog struct {
	mu       sync.Mutex
	revision uint64 // of state; 0 before the first
	state    api.ServiceState
	events   []ServiceEvent // the last maxEvents
}

// watchServices updates the log and returns the current state, which the caller must not modify.
func (m *Monitor) watchServices() api.ServiceState {
	l := &m.events
	l.mu.Lock()
	defer l.mu.Unlock()
	var state api.ServiceState
	e, err := m.c.Cluster.Registry().Stale().Get(api.KeyServices)
	if err == nil && e.Mod != l.revision && json.Unmarshal(e.Value, &state) == nil {
		if l.revision == 0 { // the time of earlier placements is unknown
			l.state.Held = state.Held
		}
		l.revision = e.Mod
		l.update(state, time.Now())
	}
	return l.state
}

func (l *serviceLog) get() []ServiceEvent {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.events)
}

// update adds the events that lead to a new state.
func (l *serviceLog) update(state api.ServiceState, now time.Time) {
	for _, f := range state.Failures {
		if f.Last.Equal(l.state.FailureOn(f.Service, f.Node).Last) {
			continue
		}
		l.events = slices.DeleteFunc(l.events, func(e ServiceEvent) bool { // a crash loop must not fill the log
			return e.Service == f.Service && e.Node == f.Node && e.Count > 1 && e.Count < f.Count
		})
		l.events = append(l.events, ServiceEvent{f.Last, f.Service, f.Node, "failed", f.Cause, f.Count})
	}
	difference := func(kind string, in, notIn map[string][]id.Node) {
		for _, name := range slices.Sorted(maps.Keys(in)) {
			for _, n := range in[name] {
				if name != api.ServiceOthers && !slices.Contains(notIn[name], n) {
					l.events = append(l.events, ServiceEvent{Time: now, Service: name, Node: n, Kind: kind})
				}
			}
		}
	}
	difference("left", l.state.Held, state.Held)
	difference("placed", state.Held, l.state.Held)
	l.state, l.events = state, l.events[max(len(l.events)-maxEvents, 0):]
}
