package proctab

import (
	"slices"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/vproc/place"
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
	// Hold, HoldMoves and Moves are those of place.Table.
	Hold(pid id.PID) (release func(), ok bool)
	HoldMoves(group id.PID) (m place.Moves, release func())
	Moves() place.Moves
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

// group returns the negated ID of a process group, or its other local members if some are hidden or skipped.
func (r *Reader) group(uid uint32, group id.PID, moves place.Moves) ([]id.PID, error) {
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
	omitted := func(pid id.PID) bool { return r.hidden(pid) || moves.Skips(pid) }
	if len(moves.Moving) == 0 && !slices.ContainsFunc(members, omitted) {
		return []id.PID{-group}, nil
	}
	return slices.DeleteFunc(members, omitted), nil
}

// movesAmong returns the report for a listing of pids, or of all processes if there are none. A named process that has
// just arrived counts as moving, because the listing may have seen its surrogate, and no other node is asked for it.
func movesAmong(all place.Moves, pids []id.PID) (m place.Moves) {
	if len(pids) == 0 {
		return all
	}
	for _, pid := range pids {
		if all.Skips(pid) || slices.Contains(all.Arrived, pid) {
			m.Moving = append(m.Moving, pid)
		}
	}
	return m
}
