package proctab

import (
	"context"
	"maps"
	"slices"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// Places tells of what has a PID on this node and is not what it seems. Its methods must not block.
type Places interface {
	// Hidden reports whether a PID is nobody's here: that of a surrogate, whose process lives on
	// another node, or of a stand-in.
	Hidden(pid id.PID) bool
	// Lives is the node on which the process of a surrogate lives; 0 for everything else.
	Lives(pid id.PID) id.Node
	// InTransit reports whether a process of another home node is migrating to or from this node.
	InTransit(pid id.PID) bool
}

func (r *Reader) hidden(pid id.PID) bool { return r.places != nil && r.places.Hidden(pid) }

// lives is the other node on which a process of this one lives, or 0.
func (r *Reader) lives(pid id.PID) id.Node {
	if r.places == nil {
		return 0
	}
	if n := r.places.Lives(pid); n != r.self {
		return n
	}
	return 0
}

// transitRedirect returns the redirect for a process that was not found here; see place.Search.
func (r *Reader) transitRedirect(pid id.PID) id.Node {
	if r.places != nil && r.places.InTransit(pid) {
		return r.self
	}
	return 0
}

// moved is those of pids that live elsewhere.
func (r *Reader) moved(pids []id.PID) (all []*Moved) {
	for _, pid := range pids {
		if n := r.lives(pid); n != 0 {
			all = append(all, &Moved{Pid: int32(pid), Node: uint32(n)})
		}
	}
	return all
}

// group is what stands for a process group here: its negative number, if all its members here are what they
// seem, else those of them that are.
func (r *Reader) group(uid uint32, group id.PID) ([]id.PID, error) {
	if r.places == nil {
		return []id.PID{-group}, nil
	}
	s, err := r.get(uid)
	if err != nil {
		return nil, err
	}
	defer r.put(uid, s)
	pids, err := r.pids()
	if err != nil {
		return nil, err
	}
	members := slices.DeleteFunc(pids, func(pid id.PID) bool {
		var p api.Process
		return r.stat(s, pid, "stat", &p) != nil || p.PGID != group
	})
	if !slices.ContainsFunc(members, r.hidden) {
		return []id.PID{-group}, nil
	}
	return slices.DeleteFunc(members, r.hidden), nil
}

// listMoved lists what lives elsewhere than at its home, which told so. What moves on
// meanwhile is left out, as what ends is.
func (l *Local) listMoved(ctx context.Context, uid uint32, moved []*Moved, req *api.ListProcesses,
	send func(id.Node, api.ProcessBatch) error) (id.Node, error) {
	by := map[id.Node][]id.PID{}
	for _, m := range moved {
		by[id.Node(m.GetNode())] = append(by[id.Node(m.GetNode())], id.PID(m.GetPid()))
	}
	for _, n := range slices.Sorted(maps.Keys(by)) {
		if _, err := l.choose("list processes", n); err != nil {
			return n, err
		}
		there := *req
		there.PIDs = by[n]
		if len(there.PIDs) > api.MaxPIDs {
			return n, errno.New(errno.Full, "list processes", n,
				"the reply has more migrated processes than were requested")
		}
		if _, err := l.listNode(ctx, uid, n, &there, func(b api.ProcessBatch) error {
			b.Load = nil // it is told by those that are asked for themselves
			return send(n, b)
		}); err != nil {
			return n, err
		}
	}
	return 0, nil
}
