package catalog

import (
	"testing"

	"ssi/cfs/cfsd"
)

// A moved disk keeps the name that the first release gave it, and is not confused with a later disk of that name.
func TestMovedName(t *testing.T) {
	first := FromPlan(cfsd.Mount{Node: 2, Dir: "/srv/a"})
	moved := first
	moved.Node, moved.Shared.UUID = 3, "u"
	if first.Source != "cfs-2-40a99909" || ToPlan(first).Source != "" || ToPlan(moved).Name() != first.Source {
		t.Errorf("%q is %+v at first, then %+v", first.Source, ToPlan(first), ToPlan(moved))
	}
	if !SameDisk(ToPlan(first))(moved) || SameDisk(ToPlan(moved))(first) {
		t.Error("a disk that has moved is taken for another, or another for it")
	}
}
