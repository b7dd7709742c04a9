// Package health decides what is wrong with a cluster. `ssi status`, `ssi doctor --cluster`, the metrics and the web
// view all show the result of [Snapshot.Findings], and have no rules of their own.
//
// The package has no state and no goroutines. It must never do I/O or read a clock.
package health

import (
	"fmt"
	"slices"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

// A Level is the severity of a finding.
type Level string

// The levels.
const (
	Critical Level = "critical" // the cluster or a resource is unusable, or soon will be
	Warning  Level = "warning"
	Notice   Level = "notice" // needs no action now
)

// Levels returns all levels, the most severe first.
func Levels() []Level { return []Level{Critical, Warning, Notice} }

// A Check is the subject of a finding. Its values are metric labels, and must not change.
type Check string

// The checks.
const (
	Boot        Check = "boot"
	Certificate Check = "certificate"
	Clock       Check = "clock"
	Daemon      Check = "daemon"
	Disk        Check = "disk"
	Memory      Check = "memory"
	Network     Check = "network"
	Node        Check = "node"
	Quorum      Check = "quorum"
	Rack        Check = "rack"
	Service     Check = "service"
	Storage     Check = "storage"
	Subsystem   Check = "subsystem"
	Version     Check = "version"
)

// A Finding is a problem or a notice.
type Finding struct {
	Level Level   `json:"level"`
	Check Check   `json:"check"`
	Node  id.Node `json:"node,omitempty"` // 0 if it does not concern one node
	What  string  `json:"what"`
	Todo  string  `json:"todo,omitempty"` // advice for the operator
}

// IsRisk reports whether f is a warning about something that still works. `ssi status` succeeds despite risks,
// because scripts wait for that, for example between the nodes of an upgrade.
func (f Finding) IsRisk() bool {
	return f.Level == Warning && slices.Contains([]Check{Certificate, Disk, Memory, Rack, Version}, f.Check)
}

// A Snapshot holds the answers of all nodes to one of them.
type Snapshot struct {
	Status *api.ClusterStatus // with measurements
	Loads  api.Loads
	Facts  api.Facts
}

// Findings returns what is wrong, the most severe first. The result is never nil.
func (s Snapshot) Findings(now time.Time) []Finding {
	e := &evaluation{Snapshot: s, now: now, found: []Finding{}}
	e.quorum()
	for _, n := range s.Status.Nodes {
		e.member(n)
	}
	e.round()
	e.network()
	for _, n := range s.Status.Nodes {
		e.machine(n)
	}
	e.pendingMachines()
	for _, f := range s.Facts.Nodes {
		e.services(f)
		e.resources(f)
		e.program(f)
	}
	e.memory()
	e.pastFailures()
	e.compare()
	e.racks()
	slices.SortStableFunc(e.found, func(a, b Finding) int {
		return slices.Index(Levels(), a.Level) - slices.Index(Levels(), b.Level)
	})
	return e.found
}

// An evaluation collects the findings of one snapshot.
type evaluation struct {
	Snapshot
	now   time.Time
	found []Finding
}

func (e *evaluation) add(level Level, check Check, n id.Node, todo, format string, args ...any) {
	e.found = append(e.found, Finding{level, check, n, fmt.Sprintf(format, args...), todo})
}

// addNamed is like add, but begins the text with the node's name.
func (e *evaluation) addNamed(level Level, check Check, n id.Node, todo, format string, args ...any) {
	name := "node " + n.String()
	if info, _ := e.Status.Find(n); info.Name != "" {
		name = info.Name
	}
	e.add(level, check, n, todo, "%s: %s", name, fmt.Sprintf(format, args...))
}
