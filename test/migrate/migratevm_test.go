package migrate_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// touring is the prelude of the scripts in machineMoves. tour queries the program before and after each migration.
const touring = harness.DialogPrelude + reaches + about + `where_pid() { ssi where_pid $1; }
to() { ssi migrate "$@" $P >/dev/null; }
tour() { ask; for n; do to $n; ask; done; }
`

// machineMove is a script for node 1, with its expected output joined into one line.
type machineMove struct{ name, script, want string }

// In machineMoves, post-copy delivers small pages.
var machineMoves = []machineMove{
	{"nouns", `run /srv/nouns /srv; tour ${1:-2}; where_pid $P; end; [ "$1" ] || ssi onnode 2 bash $0 1`,
		"ok ok 2 status 42 ok ok 1 status 42"},
	{"timers", `run ssi onnode 2 /srv/nouns /srv; tour 1; end`, "ok migrate: .* require Linux 6.15 or later to return to this node ok status 42"},
	{"links", `run /srv/links /home; tour 2 1; end; run ssi onnode 2 /srv/links /opt; tour 1; end`, "ok ok ok status 42 ok ok status 42"},
	{"memory", `run /srv/churn 20; tour '--memory post 2' '--memory post 1' '--memory pre 2'; ask migrate 1 fork; end`,
		`(ok \d+ ){5}status 0`},
	// The surrogate of onnode keeps inherited regular files for their locks: here descriptor 9, the shell's trace.
	{"surrogate", `small() { ls /proc/.local/$P/fd; awk '/^VmRSS/ { print $2 <= 16 ? "small" : $2 }' /proc/.local/$P/status; }
run ssi onnode 2 cat; ask a; small; end; run cat; ask b; to 2; small; kill $P; cat <&4; end 2>/dev/null`, "a 9 small status 0 b small status 143"},
	{"children", "run " + parent + `; ask 0; to 2
ask 'wait(0), os.kill(kids[2].pid, 19), wait(2, os.WUNTRACED), kids[2].kill(), wait(2)'; to 1
ask 'kids[1].communicate(b"it")[0].strip(), kids[1].returncode, kids[3].terminate(), wait(3)'; end`,
		`0 \('0x300', None, '0x137f', None, '0x9'\) \(b'got it', 7, None, '0xf'\) status 0`},
	{"scattered", `run ssi onnode 2 sh -c 'read l; sleep 600 & echo $!; wait $! 2>/dev/null; echo $?'; K=$(ask); asleep $K
to 1; ssi migrate 1 $K >/dev/null; to 2; ssi where_pid $K; [ $(ps -o ppid= $K) = $P ] && kill $K; end`, "1 143 status 0"},
	{"group", `run setsid python3 -u /srv/together.py 10.55.0.1; tour '-g 2' '-g 1'; end`, "ok ok ok status 0"},
	{"pidfds", `other=$(ssi onnode 2 sh -c 'setsid sleep 600 </dev/null >/dev/null 2>&1 & echo $!')
run python3 /srv/carried.py $other; tour 2 1; end`, "ok ok ok status 42"},
	{"names", `run python3 /srv/named.py serve; head -1 <&4
mkfifo $D/5 $D/6; python3 /srv/named.py ask <$D/5 >$D/6 3>&- & C=$!; exec 5>$D/5 6<$D/6; head -1 <&6
for n in 2 1; do to $n; ask; echo >&5; head -1 <&6; done; exec 5>&-; wait $C; echo $?; end`, "listens waits ok ok ok ok 42 status 42"},
	{"time", `run /srv/spender; ask 10 >/dev/null; to 2; ask 10 | about 1950 99999; ask child | about 0 900; ask thread >/dev/null
to 1; ask 0 | about 1950 99999; end`, "ok ok ok status 0"},
	{"start", startWatcher + `sleep 600; K=$(ask child); to 2; ask; ssi migrate 2 $K >/dev/null; ask; to 1; ask; end`,
		"same same same status 0"},
	{"start-restart", startWatcher + `sleep 600; ask; { ssi checkpoint --job -k $P /srv/img 2>&1; wait $P; } 2>/dev/null
run ssi onnode 2 ssi restart /srv/img; ask; end`, "same same status 0"},
	{"start-onnode", startWatcher + `ssi onnode 2 sleep 600; K=$(ask child); asleep $K; ask
ssi migrate 1 $K >/dev/null; ask; end`, "same same status 0"},
	{"filters", `run /srv/filtered pause; tour 2 1; end`, "(77 0 77 88 ){3}status 0"},
	{"signal", `run cat; ask a; for n in 2 1; do /bin/kill -16 -q $n $P; reaches $n; ask $n; done; end`, "a 2 1 status 0"},
	{"cgroup", `in_cgroups() { ssi onnode $1 nsenter -t 1 -m sh -c "cd /sys/fs/cgroup && $2"; }
run python3 -Suc 'import os, sys
for _ in sys.stdin:
    try: os.fork() or os._exit(0); os.fork() or os._exit(0); print("forks"); os.wait()
    except BlockingIOError: print("limited")
    os.wait()'
ask; in_cgroups 1 "echo +memory +pids +cpu >cgroup.subtree_control; mkdir own; cd own
echo 64M >memory.max; echo 2 >pids.max; echo 90000 >cpu.max; echo $P >cgroup.procs"
for n in 2 1; do to $n; ask; in_cgroups $n "cd .\$(sed -n s/^0:://p /proc/$P/cgroup) && cat memory.max pids.max cpu.max"; done; end`,
		"forks( limited 67108864 2 90000 100000){2} status 0"},
	{"huge", `pages() { ssi onnode $1 sh -c "echo $2 >/proc/sys/vm/nr_hugepages; echo madvise >/sys/kernel/mm/transparent_hugepage/enabled"; }
pages 1 7; pages 2 6; run /srv/huge; ask; to 2; ask; pages 2 7
for way in 'full 2' 'full 1' 'pre 2' 'post 1'; do to --memory $way; ask; done; end`,
		`ok 6 8 migrate: .*: it needs 7 huge pages of 2 MiB, but only 6 are free; raise vm.nr_hugepages (ok 6 8 ){4}ok 6 \d status 0`},
}

// TestMachinesMigrate: processes move between two kernels, whose clocks differ, with the files of their shared root.
func TestMachinesMigrate(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	runMoves(startTouring(t), machineMoves)
}

func runMoves(m *harness.Machines, moves []machineMove) {
	t := m.T
	for _, move := range moves {
		began := time.Now()
		var said []string
		for _, line := range regexp.MustCompile(`said: (.*)`).FindAllStringSubmatch(m.Must(m.First, "/srv/patiently /srv/move-"+move.name), -1) {
			said = append(said, line[1])
		}
		if !regexp.MustCompile("^" + move.want + "$").MatchString(strings.Join(said, " ")) {
			t.Errorf("%s says\n%s\nwant a match of %s", move.name, strings.Join(said, "\n"), move.want)
		}
		t.Logf("%s: %v", move.name, time.Since(began).Round(time.Second))
	}
}

// startTouring boots two nodes with what machineMoves need in /srv.
func startTouring(t *testing.T) *harness.Machines {
	files := map[string]string{"srv/patiently": harness.WatchdogScript}
	for _, move := range machineMoves {
		files["srv/move-"+move.name] = touring + move.script
	}
	for _, path := range []string{"nouns.c", "links.c", "churn.c", "spender.c", "huge.c", "../../vproc/image/testdata/filtered.c",
		"together.py", "carried.py", "named.py"} {
		path = filepath.Join("testdata", path)
		if name, is := strings.CutSuffix(filepath.Base(path), ".c"); is {
			source := path
			path = filepath.Join(t.TempDir(), name)
			harness.Compile(t, path, source, "-O2", "-w")
		}
		program, err := os.ReadFile(path)
		testkit.Must(t, err)
		files["srv/"+filepath.Base(path)] = string(program)
	}
	m := harness.StartSite(t, harness.Site{Root: config.RootNFS, Python: true, Unencrypted: true, Count: 2, Voters: 1, Files: files})
	m.InitCluster()
	m.WaitNetboot()
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2")
	m.NetbootNode(2).Start()
	m.WaitNFSRoot(2)
	m.First.Type("exit") // this login began before there was a process space
	m.LogIn(m.First)
	return m
}
