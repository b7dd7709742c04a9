package service

import (
	"maps"
	"slices"

	"ssi/internal/api"
	"ssi/internal/id"
)

// A transaction has the jobs that one request to systemd causes in the cluster. Each node's systemd propagates a job
// to its own units, so a further request is needed only where a dependency leads to another node.
type transaction []*step

// A step is the job of one unit.
type step struct {
	unit     string
	action   effect    // stops, or any of starts, restarts and reloads
	nodes    []id.Node // where it needs a request of its own
	needs    []string  // the units whose failure cancels it
	anchor   bool      // the client has asked for it
	partial  bool      // it leaves out instances of the unit, so it does not disturb dependent units elsewhere
	runsOn   []id.Node
	causedOn []id.Node // the nodes of the jobs that propagate to it
}

// jobActions returns the action of each method of systemd's manager that creates a job.
func jobActions() map[string]effect {
	return map[string]effect{
		"StartUnit": starts, "StopUnit": stops, "ReloadUnit": reloads, "RestartUnit": starts | restarts,
		"TryRestartUnit": restarts, "ReloadOrRestartUnit": starts | reloads, "ReloadOrTryRestartUnit": reloads,
	}
}

// method returns the method that requests a propagated job.
func (s *step) method() string {
	switch {
	case s.action == stops:
		return "StopUnit"
	case s.action == starts:
		return "StartUnit"
	case s.action == reloads:
		return "ReloadOrTryRestartUnit" // unlike ReloadUnit, it accepts an inactive unit
	case s.action == starts|reloads:
		return "ReloadOrRestartUnit"
	case s.action&starts != 0:
		return "RestartUnit"
	}
	return "TryRestartUnit"
}

// plan returns the transaction for a call of one of the jobActions, in the order of execution. If local is set, the
// client means only this node's instance of a unit that has several.
func (g *graph) plan(r routes, method, unit string, local bool) transaction {
	anchor := &step{unit: unit, action: jobActions()[method], anchor: true, runsOn: r.instances(unit, local)}
	anchor.partial = len(anchor.runsOn) < len(r.instances(unit, false)) || r.found.Own && !r.found.placed(unit)
	if g.units[unit] == nil || method == "ReloadUnit" && !g.units[unit].canReload {
		return nil
	}
	if anchor.action&reloads != 0 && !g.units[unit].canReload {
		anchor.action ^= reloads | restarts
	}
	steps := g.propagate(r, anchor)
	var t transaction
	for _, name := range g.startOrder(slices.Sorted(maps.Keys(steps))) {
		if s := steps[name]; s.action == stops {
			t = slices.Insert(t, 0, s)
		} else {
			t = append(t, s)
		}
	}
	for _, s := range t {
		s.needs = slices.DeleteFunc(g.affected(s.unit, requires), func(other string) bool {
			return s.action&starts == 0 || !g.startsAfter(s.unit, other)
		})
		// A job that can be repeated is always requested, which puts it in order with the jobs of other nodes.
		repeatable := s.action == stops || s.action == starts && !g.units[s.unit].oneshot
		s.nodes = slices.DeleteFunc(slices.Clone(s.runsOn), func(n id.Node) bool {
			return !s.anchor && (s.partial || !repeatable &&
				(slices.Contains(s.causedOn, n) || s.action == starts && slices.Contains(anchor.runsOn, n)))
		})
	}
	return t
}

// propagate returns the anchor and the jobs that follow from it, by unit.
func (g *graph) propagate(r routes, anchor *step) map[string]*step {
	steps := map[string]*step{anchor.unit: anchor}
	for queue := []*step{anchor}; len(queue) > 0; queue = queue[1:] {
		cause := queue[0]
		for _, unit := range g.affected(cause.unit, ^effect(0)) {
			action, s := g.inherited(cause, unit), steps[unit]
			if action == 0 || s != nil && (s.anchor || (s.action == stops) != (action == stops)) {
				continue
			}
			if s == nil {
				s = &step{unit: unit, runsOn: r.holders(unit)}
				if steps[unit] = s; len(s.runsOn) == 0 {
					s.runsOn, s.partial = cause.runsOn, !isTarget(unit) && !r.found.placed(unit)
				}
			}
			if action&^starts != 0 && s.action == starts { // the earlier causes do not restart or reload it
				s.causedOn = nil
			}
			if action != starts || s.action&^starts == 0 {
				s.causedOn = append(s.causedOn, cause.runsOn...)
			}
			if s.action|action != s.action {
				s.action, queue = s.action|action, append(queue, s)
			}
		}
	}
	return steps
}

// inherited returns the action that a job propagates to another unit.
func (g *graph) inherited(cause *step, unit string) effect {
	edge := g.edges[cause.unit][unit]
	if cause.partial {
		edge &= starts
	}
	if !g.units[unit].canReload {
		edge &^= reloads
	}
	if cause.action&starts != 0 && edge&conflicts != 0 {
		return stops
	}
	return cause.action & edge
}

// exceeds reports whether the transaction needs a request to a node other than n.
func (t transaction) exceeds(n id.Node) bool {
	nodes := []id.Node{n}
	for _, s := range t {
		nodes = append(nodes, s.nodes...)
	}
	return len(slices.Compact(nodes)) > 1
}

// request returns the stops and starts that the cluster has to remember.
func (t transaction) request(f found) (p api.ServiceRequestParams) {
	for _, s := range t {
		switch {
		case !f.placed(s.unit) || s.partial && f.onEveryNode(s.unit):
		case s.action == stops && !s.partial:
			p.Stop = append(p.Stop, s.unit)
		case s.action&starts != 0:
			p.Start = append(p.Start, s.unit)
		}
	}
	return p
}
