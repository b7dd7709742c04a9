package migrate_test

import (
	"os"
	"path/filepath"
	"testing"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// TestMachinesProcessors: a process migrates to a newer processor, also if that is its home node. The way back is
// refused and harmless. --dry-run predicts each result.
func TestMachinesProcessors(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	const prelude = touring + `try() { for flag in --dry-run --; do ssi migrate $flag $1 $P 2>&1 | grep -o -m1 'could move\|has moved\|lacks .*clwb'; done; }
start() { run "$@"; head -1 <&4; }; finish() { where_pid $P; echo >&3; end; }
`
	moves := []machineMove{
		{"home", `start ssi onnode 2 /srv/vector; try 1; finish`, "ready could move has moved 1 status 0"},
		{"away", `[ "$1" ] || exec ssi onnode 2 bash $0 older; start /srv/vector; try 1; try 2; finish`,
			"ready could move has moved lacks .*clwb lacks .*clwb 1 status 0"},
		{"older", `start /srv/vector; try 2; finish`, "ready lacks .*clwb lacks .*clwb 1 status 0"},
	}
	path := filepath.Join(t.TempDir(), "vector")
	harness.Compile(t, path, "../vproc/image/testdata/vector.c")
	program, err := os.ReadFile(path)
	testkit.Must(t, err)
	files := map[string]string{"srv/patiently": harness.WatchdogScript, "srv/vector": string(program)}
	for _, move := range moves {
		files["srv/move-"+move.name] = prelude + move.script
	}
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootCFS, Direct: true, Unencrypted: true, Count: 2, Voters: 1, Files: files})
	m.First = m.StartInstalled("first", 1, disk, func(s *vm.Spec) { s.CPU = "max" })
	m.InitClusterInCFS()
	// This processor has a smaller XSAVE area and another vDSO.
	m.DirectNode(2, func(s *vm.Spec) { s.CPU = "max,-mpx,-pku,-rdtscp,-clwb" }).Start()
	m.WaitOutput(m.First, "ssi onnode 2 "+harness.RootTypeCommand, "fuse.cfs")
	runMoves(m, moves)
}
