package cfs

import (
	"testing"

	"ssi/cfs/cfsd"
)

// A disk keeps the name that the first version gave it, and the next one with that name is not taken for it.
func TestMovedName(t *testing.T) {
	first := diskInfo(cfsd.Mount{Node: 2, Dir: "/srv/a"})
	moved := first
	moved.Node, moved.Shared.UUID = 3, "u"
	if first.Source != "cfs-2-40a99909" || mountOf(first).Source != "" || mountOf(moved).Name() != first.Source {
		t.Errorf("%q is %+v at first, then %+v", first.Source, mountOf(first), mountOf(moved))
	}
	if !sameDisk(mountOf(first))(moved) || sameDisk(mountOf(moved))(first) {
		t.Error("a disk that has moved is taken for another, or another for it")
	}
}
