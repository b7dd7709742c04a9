package applet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
)

// drainGroups migrates the process groups of a node, and returns how many stay. Those of other nodes go home, or else,
// like its own, to the node with the least load. The caller's session stays. Unlike package drain, it works on a node
// of any release, and leaves surrogates behind.
func drainGroups(ctx context.Context, env *Env, node id.Node) (stay int, err error) {
	if os.Geteuid() != 0 {
		return stay, errors.New("only root may do that")
	}
	l, err := listProcesses(ctx, env, api.ListProcesses{Node: node})
	if err != nil {
		return stay, err
	} else if len(l.Errors) > 0 {
		return stay, errors.New(l.Errors[0])
	}
	own, _ := unix.Getsid(0) // never fails
	groups := map[id.PID][]api.Process{}
	for _, p := range l.Processes {
		if movable(p) && int(p.SID) != own {
			groups[p.PGID] = append(groups[p.PGID], p)
		}
	}
	for _, group := range slices.Sorted(maps.Keys(groups)) {
		members := groups[group]
		loads, err := Call[api.Loads](ctx, env, api.ProcessLoads, api.ListLoads{})
		if err != nil {
			return stay, err
		}
		loads.Loads = slices.DeleteFunc(loads.Loads, func(l api.Load) bool { return l.Node == node })
		best, there := loads.Best()
		if !there {
			return stay, errors.New("no other node can take its processes")
		}
		var moves []api.Migration
		for _, to := range slices.Compact([]id.Node{members[0].PID.Home(), best}) {
			if to != node && len(moves) == 0 {
				moves, err = migrateGroup(ctx, env, api.MigrateProcess{PID: group, To: to}, node)
			}
		}
		if printMoves(env.Stdout, moves, false); err != nil {
			fmt.Fprintf(env.Stdout, "Group %d (%q) stays: %v\n", group, members[0].Comm, err)
			stay++
		}
	}
	return stay, nil
}
