package vproc

import (
	"slices"

	"ssi/internal/id"
	"ssi/vproc/place"
)

// protected is the processes that calls to many must not reach.
func protected(p *place.Table, r *daemons) []int {
	all := r.pids()
	for _, pid := range p.Substitutes() {
		all = append(all, int(pid))
	}
	return slices.Clip(all)
}

// listed is the places as package proctab asks for them.
type locations struct{ *place.Table }

// Hidden is that of the table for PIDs that are any node's.
func (l locations) Hidden(pid id.PID) bool { return pid.Home() != 0 && l.Table.Hidden(pid) }

// Lives is where the process of a surrogate lives.
func (l locations) Lives(pid id.PID) id.Node { return l.Elsewhere(pid) }
