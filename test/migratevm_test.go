package test

import (
	"os"
	"path/filepath"
	"testing"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
)

// TestMachinesMigrate: a process moves between two kernels, whose clocks differ, with the files of their shared root.
func TestMachinesMigrate(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	path := filepath.Join(t.TempDir(), "nouns")
	compile(t, path, "testdata/nouns.c", "-O2", "-pthread", "-w")
	nouns, err := os.ReadFile(path)
	testkit.Must(t, err)
	m := newMachinesOf(t, site{root: config.RootNFS, count: 2, voters: 1, files: map[string]string{"srv/nouns": string(nouns),
		"srv/move": "#!/bin/sh\n" + talk + "run /srv/nouns /srv; ask; ssi migrate $1 $P >&2; ask; ssi where_pid $P; end\n"}})
	m.found()
	m.first.Say("booting machines")
	m.run(m.first, "ssi addnode 52:54:00:55:00:02 --node 2")
	m.node(2).Start()
	m.rooted(2)
	m.prints(m.first, "ssi onnode 1 /srv/move 2 </dev/null 2>/tmp/said | xargs; grep -v 'has moved' /tmp/said; true", "ok ok 2 status 42")
	m.prints(m.first, "ssi onnode 2 /srv/move 1 </dev/null 2>/tmp/said | xargs; grep -v 'has moved' /tmp/said; true", "ok ok 1 status 42")
}
