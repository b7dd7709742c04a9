package image

import (
	"maps"
	"os"
	"testing"

	"ssi/internal/testkit"
)

func TestLimitsOfCgroups(t *testing.T) {
	root := t.TempDir()
	for file, text := range map[string]string{
		"memory.max": "1", "ssi/pids.max": "2", "ssi/rexec/cpu.weight": "3", // of all
		"a/memory.max": "4096", "a/cpu.max": "50000 1000000", "a/cpu.weight": "7", "a/pids.max": "max",
		"a/b/memory.max": "8192", "a/b/cpu.max": "10000 100000", "a/b/cpu.weight": "900", "a/b/memory.swap.max": "0",
		"ssi/rexec/own/pids.max": "5", "ssi/rexec/own/cpu.max": "max 100000", "ssi/rexec/own/cpu.weight": "100",
	} {
		testkit.WriteFile(t, root+"/"+file, text+"\n", 0o644)
	}
	c := cgroups(root + "/ssi/rexec")
	for dir, want := range map[string]map[string]string{
		"/a/b":             {"memory.max": "4096", "cpu.max": "50000 1000000", "cpu.weight": "900", "memory.swap.max": "0"},
		"/ssi/rexec/own":   {"pids.max": "5"},
		"/ssi/rexec/local": {},
		"":                 {},
	} {
		if got := c.limits(root + dir); !maps.Equal(got, want) {
			t.Errorf("%s: %v, want %v", dir, got, want)
		}
	}
	testkit.NeedRoot(t, "reads files that nobody may read")
	testkit.Must(t, c.enter(42, map[string]string{cgroupName: limitedCgroups + "1", "cpu.max": "1 2"}, limitedCgroups))
	for file, want := range map[string]string{
		"/cgroup.subtree_control": "+cpu", "/ssi/cgroup.subtree_control": "+cpu", "/ssi/rexec/cgroup.subtree_control": "+cpu",
		"/ssi/rexec/guests.limited-1/cpu.max": "1 2", "/ssi/rexec/guests.limited-1/cgroup.procs": "42",
	} {
		if got, _ := os.ReadFile(root + file); string(got) != want {
			t.Errorf("%s: %q, want %q", file, got, want)
		}
	}
}
