package vproc

import (
	"slices"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/vproc/place"
)

// protected returns the processes that calls aimed at many processes must skip.
func protected(p *place.Table, r *daemons) []int {
	all := r.pids()
	for _, pid := range p.Substitutes() {
		all = append(all, int(pid))
	}
	return slices.Clip(all)
}

// isHelper reports whether a process executes calls for iod. A System V helper looks like iod until its execve(2).
// Users can copy its name, but their PIDs are in a node's range.
func isHelper(pid, parent int) bool {
	return keeper.RoleOf(parent) == "iod" ||
		id.PID(pid).Home() == 0 && (keeper.RoleOf(pid) == "iod" || proc.Program(pid) == "memfd:"+proc.SysVHelper)
}

// locations adapts the location table for package proctab.
type locations struct{ *place.Table }

// Hidden is like Table.Hidden, but false for PIDs outside every node's range.
func (l locations) Hidden(pid id.PID) bool { return pid.Home() != 0 && l.Table.Hidden(pid) }

// Lives returns the node on which a surrogate's process runs.
func (l locations) Lives(pid id.PID) id.Node { return l.Elsewhere(pid) }
