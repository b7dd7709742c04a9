package migrate

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/vproc/image"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/surrogate"
)

// jobTree returns the processes of the job that has the given members, parents first. It fails if the job cannot
// leave this node as a whole.
func (eng *Engine) jobTree(known []int32) (tree []*image.Child, err error) {
	all, err := clusterProcesses()
	if err != nil {
		return nil, err
	}
	return treeOf(all, closeJob(all, known, eng.isSubstitute), eng.checkMember)
}

// clusterProcesses returns the processes of this node that have cluster-wide PIDs.
func clusterProcesses() (map[int32]proc.Relatives, error) {
	pids, err := proc.Numbers("/proc")
	if err != nil {
		return nil, err
	}
	all := map[int32]proc.Relatives{}
	for _, pid := range pids {
		if r, ok := proc.LogicalRelativesOf(int32(pid)); ok && protocol.IsClusterPID(int32(pid)) {
			all[int32(pid)] = r
		}
	}
	return all, nil
}

// treeOf describes the members of a job, each of which must pass check.
func treeOf(all map[int32]proc.Relatives, members []int32,
	check func(*image.Child, []int32) error) (tree []*image.Child, err error) {
	for _, pid := range members {
		r := all[pid]
		c := &image.Child{Pid: pid, Parent: r.Parent, Group: r.Group, Session: r.Session}
		if err := check(c, members); err != nil {
			return nil, err
		}
		if !slices.Contains(members, r.Parent) {
			c.Parent = 1
		}
		if ws, exited := proc.Zombie(pid); exited && c.Parent == 1 {
			continue
		} else if exited {
			c.Status = new(uint32(ws))
		}
		tree = append(tree, c)
	}
	if len(tree) > api.MaxJobSize {
		return nil, fmt.Errorf("the job has %d processes; the limit is %d", len(tree), api.MaxJobSize)
	}
	image.FindSharedTables(tree)
	return tree, nil
}

// closeJob returns the known processes with their descendants, parents first. It includes the orphans in their
// sessions, because no process could join such a session on the target later. The session of a login is not theirs.
func closeJob(all map[int32]proc.Relatives, known []int32, isSubstitute func(int32) bool) []int32 {
	members, sessions := map[int32]bool{}, map[int32]bool{}
	add := func(pid int32) {
		r := all[pid]
		members[pid], sessions[r.Session] = true, sessions[r.Session] || r.Terminal == 0 || r.Session == pid
	}
	for _, pid := range known {
		if _, exists := all[pid]; exists {
			add(pid)
		}
	}
	for before := 0; before < len(members); {
		before = len(members)
		for pid, r := range all {
			if !members[pid] && (members[r.Parent] || r.Parent == 1 && sessions[r.Session] && !isSubstitute(pid)) {
				add(pid)
			}
		}
	}
	depth := func(pid int32) (n int) {
		for ; members[pid] && n <= len(members); pid = all[pid].Parent {
			n++
		}
		return n
	}
	return slices.SortedStableFunc(slices.Values(slices.Sorted(maps.Keys(members))),
		func(a, b int32) int { return depth(a) - depth(b) })
}

// isSubstitute reports whether a process only represents one on another node.
func (eng *Engine) isSubstitute(pid int32) bool {
	return eng.c.Host.IsPlaceholder(pid) || surrogate.Is(int(pid))
}

// checkMember fails if a process of a job has ties that would break.
func (eng *Engine) checkMember(c *image.Child, members []int32) error {
	switch atHome := id.PID(c.Pid).Home() == eng.c.Node; {
	case eng.isSubstitute(c.Pid):
		return fmt.Errorf("its process %d runs on another node; migrate that to node %d first", c.Pid, eng.c.Node)
	case eng.c.Host.HasCaller(c.Pid) && atHome:
		return fmt.Errorf("its process %d has the streams of a running command; wait for it, or end it", c.Pid)
	case eng.c.Host.HasCaller(c.Pid):
		return fmt.Errorf("its process %d has a surrogate or a caller; migrate it to node %d first", c.Pid,
			id.PID(c.Pid).Home())
	case !protocol.IsClusterPID(c.Group) || !protocol.IsClusterPID(c.Session):
		return errors.New("its session began before this node joined the cluster; start it with setsid(1)")
	case !atHome && c.Parent > 1 && !slices.Contains(members, c.Parent) && !eng.c.Host.IsPlaceholder(c.Parent):
		// Only a holder on the home node can report its exit.
		return fmt.Errorf("process %d would leave its parent %d behind; migrate that instead", c.Pid, c.Parent)
	}
	return nil
}
