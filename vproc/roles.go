package vproc

import (
	"os"
	"slices"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
)

// roles finds the processes of the roles. Once each of them is there exactly once,
// their PIDs are remembered, and looked for again in all of /proc when one of them is
// not what it was.
type daemons struct {
	mu    sync.Mutex
	known []int
}

// pids is the processes of the roles.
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
	if !complete(found, seen) { // one is being started, or has a copy that becomes another program
		r.known = nil
	}
	return found
}

// complete tells whether pids has each role once; seen are their roles.
func complete(pids []int, seen map[string]bool) bool {
	all := keeper.LastingRoles()
	for _, optional := range [...][2]string{{"cfs", keeper.CFSSocket}, {"iod", keeper.IODSocket}} {
		if unix.Access(optional[1], unix.F_OK) == nil {
			all = append(all, optional[0])
		}
	}
	return len(pids) == len(all) && !slices.ContainsFunc(all, func(role string) bool { return !seen[role] })
}
