package migrate_test

import (
	"fmt"
	"os/exec"
	"slices"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestExecLevelling: registered programs start on nodes with spare capacity, and give the same results as locally.
func TestExecLevelling(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := startPatient(t, 3, "job.c", "batch.py")
	c.Expect(nil, `cd /srv; cp job other; cp job suid; chmod 4755 suid; ln -s /tmp away; mkdir -m 777 own; mklocalfile /srv/own
printf '#!/bin/sh\n/srv/other "$@"; exit\n' >script; printf '#!/srv/job\n' >interpreted; chmod +x script interpreted
printf '# mine\r\n/srv/job\r\n/srv/suid\r\n/srv/script\r\ngcc\r\nbin/wrong\r\n' >/cluster/etc/loadlevellist`, "^$")
	c.Overload(3)
	c.WaitLog(2, "/cluster/etc/loadlevellist:6", "neither an absolute path")
	c.Expect(nil, harness.LevellingPrelude+"cat /proc/cluster/loadlevellist", `^/srv/job\n/srv/script\n/srv/suid\n/usr/bin/gcc\n# .*:6: .*\n$`)

	spread := []string{
		`seq 0 11 | xargs -P4 -n1 ./job | sort -k2n; echo ${PIPESTATUS[1]}`,
		`printf 'all: 0 00 000 0000 1 2\n0 00 000 0000 1 2:\n\t@./job $@\n' >jobs; make -kj4 -f jobs 2>&1 | sed 's/ /\t/' | sort -k2`,
	}
	if _, err := exec.LookPath("parallel"); err == nil {
		spread = append(spread, `HOME=/srv parallel -u -j4 ./job ::: 0 1 0 2 0 3 0 4 | sort -k2n; echo ${PIPESTATUS[0]}`)
	} else {
		t.Log("not tried with GNU parallel: install the package parallel")
	}
	for _, script := range spread {
		testkit.Eventually(t, "both other nodes get jobs of "+script, func() bool {
			nodes := c.CompareLevelled(script)
			return slices.Contains(nodes, "on2") && slices.Contains(nodes, "on3") || t.Failed()
		})
	}
	for _, script := range []string{
		`./script 3`,
		`setpriv --reuid=65534 ./job 4 out /dev/null`,
		`./job >out; cat out`,
		`seq 4 | { ./job -; ./job -; cat; }`,
		`/usr/bin/python3 -c 'import os, subprocess as s; print(s.run(["./job", "5"], capture_output=True).stdout.decode(),
	os.waitpid(os.posix_spawn("job", ["job", "6"], {}), 0)[1])'`,
		`rm -rf b; mkdir b; cd b; /usr/bin/python3 ../batch.py 4 1; make -sj4 && ./main && md5sum main; ../job`,
	} {
		testkit.Eventually(t, "it leaves: "+script, func() bool { return !slices.Contains(c.CompareLevelled(script), "on1") || t.Failed() })
	}
	for _, script := range []string{
		"./other", "./suid", "./interpreted", "onnode 1 ./job", "cd /tmp; /srv/job", "cd own; /srv/job",
		"./job -o/tmp/new", "./job away/new", "./job own/new", "./job 3<job", "./job >>out; tail -1 out",
		"./job >/tmp/out; cat /tmp/out", "seq 3 >in; { ./job -; cat; } <in", "unshare -m ./job",
		"printf 'all:\\n\\t+@./job\\n' | make -j2 -f -",
		`/usr/bin/python3 -c 'import os
try: os.execv("job", ["job", "x" * 200000])
except OSError as e: print(e, "on1")'`,
	} {
		if nodes := c.CompareLevelled(script); !slices.Equal(nodes, []string{"on1"}) {
			t.Errorf("%s has run %s", script, nodes)
		}
	}
	c.WaitLog(1, "starting a program locally", "/srv/suid", "set-user-ID")
	c.Expect(nil, harness.LevellingPrelude+"onnode 2 ./job; onnode 3 sh -c 'exec ./job'", "^on2\non3\n$")

	c.Expect(nil, `cd /srv; bash-ll -c 'until cp job new$((++i)); [ $(env -i ./new$i) != on1 ]; do sleep 0.05; done
f=$(mktemp); echo a >$f; cat $f; rm $f; gcc -c b/f0.c && ls f0.o; exit 7'; echo $?; ./other`, "^a\nf0.o\n7\non1\n$")
	// A migrated process has its own mounts, which are watched while a bash-ll started on its current node is alive.
	c.Expect(nil, `cd /srv; mkfifo /tmp/hold; bash-ll -c 'read </tmp/hold' &
onnode 2 bash-ll -c 'echo 1 >/proc/$$/goto; until read n </proc/$$/where; [ $n = 1 ]; do :; done
until [ $(./other) != on1 ]; do sleep 0.05; done; read n </proc/$$/context; echo $n' </dev/null; echo >/tmp/hold; wait`, "^2\n$")
	c.Expect(nil, harness.LevellingPrelude+"loadlevel -a off; until [ $(./job) = on1 ]; do :; done\n"+
		"./job; ./job; bash-ll -c './other; exit'; loadlevel -a on\n"+harness.LevellingPrelude, "^(on1\n){3}$")
	levelledJob(c)
	levelledWithoutDaemons(c)
}

// levelledJob: a levelled job of an interactive shell keeps its terminal.
func levelledJob(c *harness.Cluster) {
	s := c.OpenTerminal(1)
	s.Type(harness.LevellingPrelude + "/srv/job -; echo status $?\n")
	testkit.Eventually(c.T, "it waits for its input", func() bool {
		return c.RunLogin(1, "", "pgrep", "-xf", "/srv/job -").Status == 0
	})
	s.Type("typed\n")
	s.Expect(`on\d - typed\s+status 0`)
}

// levelledWithoutDaemons: no execve fails or hangs while the daemon is killed, though signals come all the time.
func levelledWithoutDaemons(c *harness.Cluster) {
	c.Expect(nil, harness.LevellingPrelude+fmt.Sprintf(`/usr/bin/python3 -c '
import os, signal as s, time
s.signal(s.SIGURG, lambda *_: 0)
while not os.path.exists("enough"):
    pid = os.fork() or os.execv("job", ["job", "9"])
    while not (end := os.waitpid(pid, os.WNOHANG))[0]: os.kill(pid, s.SIGURG); time.sleep(0.0003)
    assert end[1] == 9 << 8, end
' >/dev/null & for i in 1 2; do pkill -9 -P 1 -xf 'ssi node'; %s done; : >enough; wait $!`, harness.LevellingPrelude), "^$")
}
