package core

import (
	"slices"

	"ssi/internal/id"
)

// A voter whose disk has no room left will soon be unable to vote. While its log still
// takes entries (segments have their size from the first moment) it says so, and the
// leader gives the vote to another node; where there is none, to nobody: the others
// need no more of themselves without it than with a voter that is silent. The node goes on
// without a log, and is a candidate again when there is room.

// SetFull tells whether the disk has too little room for the log.
func (c *Core) SetFull(full bool) {
	if c.full != full {
		c.full = full
		c.helloAt = min(c.helloAt, c.now)
	}
}

// heedFull reports whether the leader may do without the voters whose disks are
// full: more than half of all have room.
func (c *Core) heedFull() bool {
	voters := c.rep.conf.GetVoters()
	room := 0
	for _, x := range voters {
		n := nodeOf(x)
		if heard, ok := c.lead.heard[n]; x == c.raftID && !c.full ||
			ok && c.now-heard < c.t.NodeLease && !c.lead.full[n] && !c.lost[x] {
			room++
		}
	}
	return room > len(voters)/2
}

// dismissFull moves the voters whose disks are full from all to gone, if nobody can
// take their place.
func (c *Core) dismissFull(all []candidate, gone []uint64) ([]candidate, []uint64) {
	if len(c.lead.full) == 0 || slices.ContainsFunc(all, func(k candidate) bool { return k.raftID == 0 }) ||
		!c.heedFull() {
		return all, gone
	}
	rest := slices.DeleteFunc(slices.Clone(all), func(k candidate) bool { return !k.self && c.lead.full[k.node.Node] })
	for _, k := range all {
		if !k.self && c.lead.full[k.node.Node] {
			gone = append(gone, k.raftID)
		}
	}
	return rest, gone
}

// noteFull takes what a hello says of the sender's disk.
func (l *leader) noteFull(n id.Node, full bool) {
	if full {
		l.full[n] = true
	} else {
		delete(l.full, n)
	}
}
