package balance

import (
	"cmp"
	"slices"
	"time"

	"ssi/internal/id"
)

// maxPlacements is how many a Chooser counts.
const maxPlacements = 1 << 12

// Chooser places the programs that begin on one node. It counts its own placements until the table shows them, so a
// burst spreads evenly. The zero value is ready.
type Chooser struct {
	placed []*Placement // the oldest first
}

// Placement is where one program is to begin.
type Placement struct {
	Node id.Node

	chosen, begun time.Time
}

// Begun tells that the program runs now, or never will: reports that are asked for later show it. Without this it
// counts for MaxAge. It is a call of the Chooser.
func (p *Placement) Begun(now time.Time) { p.begun = now }

// Ended tells that the program has ended or gone elsewhere, so that it counts no more. It is a call of the Chooser.
func (p *Placement) Ended() { p.chosen = time.Time{} }

// Choose places a program. It stays on self while that has a free CPU, or no other node is clearly better.
func (c *Chooser) Choose(t Table, self id.Node, now time.Time) *Placement {
	c.placed = slices.DeleteFunc(c.placed, func(p *Placement) bool { return now.Sub(p.chosen) > MaxAge })
	c.placed = c.placed[max(0, len(c.placed)+1-maxPlacements):]
	p := &Placement{Node: self, chosen: now}
	if t, own := t.usable(self, now); own >= 0 {
		c.count(t)
		p.Node = best(t, own)
	}
	c.placed = append(c.placed, p)
	return p
}

// count adds to a table what it does not show yet.
func (c *Chooser) count(t Table) {
	for _, p := range c.placed {
		i, ok := slices.BinarySearchFunc(t, p.Node, func(l Load, n id.Node) int { return cmp.Compare(l.Node, n) })
		if ok && (p.begun.IsZero() || !p.begun.Before(t[i].At)) {
			t[i].Running++
		}
	}
}

// best is the node for one more task. Of equals it is the next after own, so that two nodes prefer different ones.
func best(t Table, own int) id.Node {
	here := &t[own]
	if here.Running < here.CPUs && here.holds(0) {
		return here.Node
	}
	var to *Load
	for i := 1; i < len(t); i++ {
		l := &t[(own+i)%len(t)]
		if l.holds(0) && (to == nil || cmp.Or(cmp.Compare(l.pace(l.Running+1), to.pace(to.Running+1)),
			cmp.Compare(to.Running*l.CPUs, l.Running*to.CPUs), cmp.Compare(to.CPUPressure, l.CPUPressure)) > 0) {
			to = l
		}
	}
	if to == nil || here.holds(0) && to.pace(to.Running+1) < margin*here.pace(here.Running+1) {
		return here.Node
	}
	return to.Node
}
