package place

import (
	"time"

	"ssi/internal/id"
)

// MaxRedirects is the maximum number of redirects that one round of a Search follows.
const MaxRedirects = 2

// TransitPause is the pause before a Search asks again for a process in transit.
const TransitPause = 5 * time.Millisecond

// A Search decides which node to ask for a process that may be migrating. A node that does not run the process
// answers with a redirect: another node that does, itself if the process is in transit there (Table.InTransit), or 0.
//
// A redirect can be out of date when it arrives. The process is therefore absent only if the first node says so, or if
// two consecutive rounds end at the same node.
type Search struct {
	First id.Node // the node at which each round begins, usually the home node

	redirects int     // in this round
	absentOn  id.Node // the node at which the previous round ended, unless the process was in transit
}

// Next returns the node to ask after node from has answered with a redirect, or 0 if the process does not exist. If
// inTransit is set, the caller should wait for TransitPause first. A search that runs out of time must not report
// that the process is absent.
func (s *Search) Next(from, redirect id.Node) (next id.Node, inTransit bool) {
	switch {
	case redirect != 0 && redirect != from:
		if s.redirects++; s.redirects > MaxRedirects {
			return 0, false
		}
		return redirect, false
	case s.redirects == 0, redirect == 0 && from == s.absentOn:
		return 0, false
	case redirect == 0:
		s.absentOn = from
	default:
		s.absentOn = 0
	}
	s.redirects = 0
	return s.First, redirect != 0
}
