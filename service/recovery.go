package service

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

const (
	// failoverCount is the number of failures on one node from which a service moves instead of restarting.
	failoverCount = 3
	// failureLifetime is how long after the last failure on a node its count is forgotten.
	failureLifetime = time.Hour
	// maxFailureRecords limits api.ServiceState.Failures, which must fit into a registry value.
	maxFailureRecords = 256

	// The delay before a restart, starting with the second failure.
	firstRestartDelay, maxRestartDelay = time.Second, time.Minute
	// The time for which a failing service does not return to a node.
	firstAvoidance, maxAvoidance = 20 * time.Second, 10 * time.Minute
)

// A failure is one failure of a service on this node.
type failure struct {
	cause   string
	fatal   bool // a restart on this node is unlikely to help
	restart bool // the service needs a restart if it stays here
	movable bool // another node would start the service
}

// doubled returns first, doubled n times, but at most limit.
func doubled(first, limit time.Duration, n int) time.Duration {
	return min(first<<min(max(n, 0), 16), limit)
}

// recordFailure counts a failure, and moves the service if that is due and another node is eligible. It returns the
// time at which the service should restart if it is still on this node.
//
// A failover is recorded like `ssi service move`, so that nodes of every version reach the same decision.
func recordFailure(s *api.ServiceState, name string, self id.Node, f failure, a Around, now time.Time) time.Time {
	count := s.FailureOn(name, self).Count + 1
	record := api.ServiceFailure{Service: name, Node: self, Count: count, Last: now.UTC(),
		Cause: fmt.Sprintf("%.200s", f.cause)}
	leader := leaderOf(s, name)
	if place, _ := ParsePlace(s.Units[leader].Place); place.Kind == PlaceAny && f.movable &&
		(f.fatal || count >= failoverCount) && slices.Contains(s.Held[name], self) &&
		slices.Contains(Wanted(s, leader, a), self) {
		if record.MovedTo = failoverTarget(s, name, a, now); record.MovedTo != 0 {
			s.Moved[leader] = record.MovedTo
			hold(s, name, self, true) // a move replaces the last of several holders
		}
	}
	s.Failures = append(slices.DeleteFunc(s.Failures, func(old api.ServiceFailure) bool {
		return old.Service == name && old.Node == self
	}), record)
	s.Failures = s.Failures[max(0, len(s.Failures)-maxFailureRecords):]
	if count == 1 {
		return now
	}
	return now.Add(doubled(firstRestartDelay, maxRestartDelay, count-2))
}

// failoverTarget returns the eligible node with the fewest failures, and then the fewest services, or 0.
func failoverTarget(s *api.ServiceState, name string, a Around, now time.Time) id.Node {
	eligible := slices.DeleteFunc(slices.Clone(a.Able), func(n id.Node) bool {
		f := s.FailureOn(name, n)
		return slices.Contains(s.Held[name], n) || !agrees(s, name, n) ||
			now.Sub(f.Last) < doubled(firstAvoidance, maxAvoidance, f.Count-1)
	})
	if len(eligible) == 0 {
		return 0
	}
	load := loadOf(s)
	return slices.MinFunc(eligible, func(x, y id.Node) int {
		return cmp.Or(cmp.Compare(s.FailureOn(name, x).Count, s.FailureOn(name, y).Count), load[x]-load[y])
	})
}

// recordFailures drops outdated records and calls recordFailure for each new failure. It returns the restart times.
func recordFailures(s *api.ServiceState, self id.Node, failures map[string]*failure, a Around,
	now time.Time) map[string]time.Time {
	s.Failures = slices.DeleteFunc(s.Failures, func(f api.ServiceFailure) bool {
		_, placed := s.Units[f.Service]
		return !placed || now.Sub(f.Last) > failureLifetime
	})
	due := map[string]time.Time{}
	for _, name := range slices.Sorted(maps.Keys(failures)) {
		due[name] = recordFailure(s, name, self, *failures[name], a, now)
	}
	return due
}
