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
	files := map[string]string{"srv/move": "#!/bin/sh\n" + talk +
		`to=$1; shift; run "$@"; ask; for n in $to; do ssi migrate $n $P >&2; ask; done; ssi where_pid $P; end`}
	for _, name := range []string{"nouns", "links", "churn"} {
		path := filepath.Join(t.TempDir(), name)
		compile(t, path, "testdata/"+name+".c", "-O2", "-pthread", "-w")
		program, err := os.ReadFile(path)
		testkit.Must(t, err)
		files["srv/"+name] = string(program)
	}
	m := newMachinesOf(t, site{root: config.RootNFS, count: 2, voters: 1, files: files})
	m.found()
	m.first.Say("booting machines")
	m.run(m.first, "ssi addnode 52:54:00:55:00:02 --node 2")
	m.node(2).Start()
	m.rooted(2)
	for move, want := range map[string]string{
		"1 /srv/move 2 /srv/nouns /srv":      "ok ok 2 status 42",
		"2 /srv/move 1 /srv/nouns /srv":      "ok ok 1 status 42",
		"1 /srv/move '2 1' /srv/links /home": "ok ok ok 1 status 42",
		"2 /srv/move 1 /srv/links /opt":      "ok ok 1 status 42",
		"1 /srv/move 2 /srv/churn 20":        "ok ok 2 status 0",
	} {
		m.prints(m.first, "ssi onnode "+move+" </dev/null 2>/tmp/said | sed 's/^ok .*/ok/' | xargs; grep -v 'has moved' /tmp/said; true", want)
	}
}
