package mounts

import (
	"fmt"
	"testing"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/internal/testkit"
)

func TestDisksWithOneHash(t *testing.T) {
	first, second := cfsd.Mount{Node: 1, Dir: "/srv/d"}, cfsd.Mount{Node: 1, Dir: "/srv/0"}
	for i := 1; second.Minor() != first.Minor(); i++ {
		second.Dir = fmt.Sprint("/srv/", i)
	}
	assign := func(stateDir string, known ...cfsd.Mount) cfsd.Mount {
		m := second
		var err error
		m.Number, err = assignNumber(stateDir+"/record", m, known)
		testkit.Must(t, err)
		return m
	}
	stateDir := t.TempDir()
	served := assign(stateDir, first)
	if served.Minor() == first.Minor() {
		t.Fatal("two disks have one device number")
	}
	for where, m := range map[string]cfsd.Mount{
		"on another node":                     catalog.ToPlan(catalog.FromPlan(served)),
		"after a restart without a registry":  assign(stateDir),
		"after a restart without local state": assign(t.TempDir(), served),
	} {
		if m.Minor() != served.Minor() {
			t.Errorf("%s the number is %d, want %d", where, m.Minor(), served.Minor())
		}
	}
}
