package ipc_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// sharedOnMachines runs on node 1. It prints the same output for a segment and for a file in /dev/shm, and then tests
// a CFS file.
const sharedOnMachines = harness.DialogPrelude + `S=/srv/shared; on() { n=$1; shift; ssi onnode $n $S $i "$@"; }
truncate -s 65536 /dev/shm/file
for i in $($S make 65536) /dev/shm/file; do
	on 1 attach init 3; run $S $i readonly say here line get 20480 line get 20480; read x <&4
	$S $i attach fork 1 barrier 1 racers 3 race 8192 10 lock 5 & Q=$!
	on 2 attach barrier 1 racers 3 race 8192 10 lock 5 put 16384 7 copy 16384 20480; wait $Q
	on 1 attach get 8192 get 8200 | uniq | wc -l; on 2 attach get 4096; ask
	ssi migrate 2 $P >/dev/null; on 1 attach put 20480 8; ask; end
done
i=/srv/open/file; truncate -s 1M $i; on 1 attach init 2
$S $i attach barrier 1 race 8192 10 lock 5 turns 0 2 3 & Q=$!; on 2 attach barrier 1 race 8192 10 lock 5 turns 1 2 3; wait $Q
on 1 attach get 8192 get 8200 | uniq | wc -l; on 2 attach get 4096
$S $(ssi onnode 2 $S make 12000) calls | tail -4
`

// TestMachinesShareMemory checks shared memory with a separate Debian kernel on each node.
func TestMachinesShareMemory(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	path := filepath.Join(t.TempDir(), "shared")
	harness.Compile(t, path, "testdata/shared.c", "-O2", "-w", "-pthread")
	program, err := os.ReadFile(path)
	testkit.Must(t, err)
	m := harness.StartSite(t, harness.Site{Root: config.RootCFS, Unencrypted: true, Count: 2, Voters: 1, Files: map[string]string{
		"srv/patiently": harness.WatchdogScript, "srv/shared": string(program), "srv/script": sharedOnMachines,
		"srv/as-user": strings.Join(harness.Nobody(), " ") + " bash /srv/script"}})
	m.InitCluster()
	m.WaitNetboot()
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2")
	m.NetbootNode(2).Start()
	m.WaitOutput(m.First, "ssi onnode 2 stat -f -c %T /", "fuseblk")
	m.First.Type("exit") // this login began before there was a process space
	m.LogIn(m.First)
	m.Must(m.First, "mkdir -m 777 /srv/open")
	var said []string
	for _, line := range regexp.MustCompile(`said: (.*)`).FindAllStringSubmatch(m.Must(m.First, "/srv/patiently /srv/as-user"), -1) {
		said = append(said, line[1])
	}
	want := strings.Repeat("1 15 7 8 status 0 ", 2) + "1 10 removed: 1 attached, mode 1400 still there: 7 after the last: EINVAL at last: EINVAL"
	if got := strings.Join(said, " "); got != want {
		t.Errorf("they say\n%s\nwant\n%s", got, want)
	}
}
