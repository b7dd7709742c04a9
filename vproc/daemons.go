package vproc

import (
	"os"
	"slices"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
)

// daemons finds the processes of ssi's daemons. It caches their PIDs once each daemon appears exactly once, and
// rescans /proc when a cached PID is stale.
type daemons struct {
	mu    sync.Mutex
	known []int
}

// pids returns the PIDs of the daemons.
func (r *daemons) pids() []int {
	r.mu.Lock()
	defer r.mu.Unlock()
	seen := map[string]bool{}
	for _, pid := range r.known {
		seen[keeper.RoleOf(pid)] = true
	}
	if !complete(r.known, seen) {
		r.known, seen = nil, map[string]bool{}
		list, err := os.ReadDir("/proc")
		if err != nil {
			return nil
		}
		for _, e := range list {
			pid, err := strconv.Atoi(e.Name())
			if err != nil {
				continue
			}
			if role := keeper.RoleOf(pid); role != "" {
				r.known = append(r.known, pid)
				seen[role] = true
			}
		}
	}
	found := slices.Clone(r.known)
	if !complete(found, seen) { // a daemon is starting, or has forked and not yet executed
		r.known = nil
	}
	return found
}

// complete reports whether pids contains each daemon exactly once. seen holds their names.
func complete(pids []int, seen map[string]bool) bool {
	all := keeper.LastingRoles()
	for _, optional := range [...][2]string{{"cfs", keeper.CFSSocket}, {"iod", keeper.IODSocket}} {
		if unix.Access(optional[1], unix.F_OK) == nil {
			all = append(all, optional[0])
		}
	}
	return len(pids) == len(all) && !slices.ContainsFunc(all, func(role string) bool { return !seen[role] })
}
