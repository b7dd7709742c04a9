package server

import (
	"maps"
	"slices"

	"ssi/cfs/rpc"
	"ssi/internal/id"
)

const maxHistory = 256

// history is which names have changed lately, in the directories of which somebody holds a token. So a client that
// gets one back keeps all other names, and so does its kernel.
type history struct {
	version uint64 // counts changes, from a random number on: those of another server mean nothing here
	dirs    map[rpc.Handle]*changedNames
}

// changedNames are all that have changed in a directory after a version.
type changedNames struct {
	after uint64
	names []changedName
}

type changedName struct {
	version uint64
	by      id.Node
	name    string
}

func (h *history) of(dir rpc.Handle) *changedNames {
	d := h.dirs[dir]
	if d == nil {
		d = &changedNames{after: h.version}
		h.dirs[dir] = d
	}
	return d
}

func (h *history) note(dir rpc.Handle, name string, by id.Node) {
	d := h.of(dir)
	if len(d.names) == maxHistory {
		d.after, d.names = d.names[0].version, d.names[1:]
	}
	h.version++
	d.names = append(d.names, changedName{h.version, by, name})
}

// since is the names that others than a node have changed after a version, if all of them are known.
func (h *history) since(dir rpc.Handle, version uint64, node id.Node) (names []string, all bool) {
	d := h.of(dir)
	if version < d.after || version > h.version {
		return nil, false
	}
	for _, n := range d.names {
		if n.version > version && n.by != node {
			names = append(names, n.name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names), true
}

func (h *history) prune(keep func(rpc.Handle) bool) {
	maps.DeleteFunc(h.dirs, func(dir rpc.Handle, _ *changedNames) bool { return !keep(dir) })
}
