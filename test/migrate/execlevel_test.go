package test

import (
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
)

// leaves has a script wait until a program begins on another node: the list is read, and the loads are known.
const leaves = "cd /srv; while [ $(./job) = on1 ]; do sleep 0.05; done\n"

// crowd has each node count one CPU, and gives node 1 more tasks than a test adds. They take no time from others.
func (c *cluster) crowd(nodes int) {
	const cpu = `$(taskset -cp $$ | sed 's/.*[ ,-]//')`
	for n := range nodes {
		c.do(id.Node(n+1), "sh", "-c", "taskset -cp "+cpu+" $(pgrep -P 1 -xf 'ssi node')")
	}
	c.stock(nil, "cpu="+cpu+"; for i in 1 2 3 4 5; do taskset -c $cpu "+
		"chrt -i 0 sh -c 'while :; do :; done' </dev/null >/dev/null 2>&1 & done", "^$")
}

// batch runs a script with levelling, and has it give what it gives without: but for the nodes, which it returns.
func (c *cluster) batch(script string) (nodes []string) {
	c.t.Helper()
	where := regexp.MustCompile(`\bon\d\b`)
	plain := c.login(1, "", "bash", "-c", "cd /srv; trap '' STKFLT\n"+script)
	got := c.login(1, "", "bash", "-c", leaves+script)
	nodes = slices.Compact(slices.Sorted(slices.Values(where.FindAllString(got.stdout, -1))))
	plain.stdout = strings.ReplaceAll(plain.stdout, "on1", "on") // for pinned processes stay
	if got.stdout = where.ReplaceAllString(got.stdout, "on"); got != plain {
		c.t.Errorf("%s:\n%+v, and without levelling\n%+v", script, got, plain)
	}
	return nodes
}

// TestExecLevelling: registered programs begin where there is room, and give what they would have given here.
func TestExecLevelling(t *testing.T) {
	t.Parallel()
	c := startPatient(t, 3, "job.c", "batch.py")
	c.stock(nil, `cd /srv; cp job other; cp job suid; chmod 4755 suid; ln -s /tmp away; mkdir -m 777 own; mklocalfile /srv/own
printf '#!/bin/sh\n/srv/other "$@"; exit\n' >script; printf '#!/srv/job\n' >interpreted; chmod +x script interpreted
printf '# mine\r\n/srv/job\r\n/srv/suid\r\n/srv/script\r\ngcc\r\nbin/wrong\r\n' >/cluster/etc/loadlevellist`, "^$")
	c.crowd(3)
	c.awaitLog(2, "/cluster/etc/loadlevellist:6", "neither an absolute path")
	c.stock(nil, leaves+"cat /proc/cluster/loadlevellist", `^/srv/job\n/srv/script\n/srv/suid\n/usr/bin/gcc\n# .*:6: .*\n$`)

	spread := []string{
		`seq 0 11 | xargs -P4 -n1 ./job | sort -k2n; echo ${PIPESTATUS[1]}`,
		`printf 'all: 0 00 000 0000 1 2\n0 00 000 0000 1 2:\n\t@./job $@\n' >jobs; make -kj4 -f jobs 2>&1 | sed 's/ /\t/' | sort -k2`,
	}
	if _, err := exec.LookPath("parallel"); err == nil {
		spread = append(spread, `HOME=/srv parallel -k -j4 ./job ::: 0 1 0 2 0 3 0 4; echo $?`)
	} else {
		t.Log("not tried with GNU parallel: install the package parallel")
	}
	for _, script := range spread {
		testkit.Eventually(t, "both other nodes get jobs of "+script, func() bool {
			nodes := c.batch(script)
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
		testkit.Eventually(t, "it leaves: "+script, func() bool { return !slices.Contains(c.batch(script), "on1") || t.Failed() })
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
		if nodes := c.batch(script); !slices.Equal(nodes, []string{"on1"}) {
			t.Errorf("%s has run %s", script, nodes)
		}
	}
	c.awaitLog(1, "begins here", "/srv/suid", "set-user-ID")
	c.stock(nil, leaves+"onnode 2 ./job; onnode 3 sh -c 'exec ./job'", "^on2\non3\n$")

	c.stock(nil, `cd /srv; bash-ll -c 'until cp job new$((++i)); [ $(env -i ./new$i) != on1 ]; do sleep 0.05; done
f=$(mktemp); echo a >$f; cat $f; rm $f; gcc -c b/f0.c && ls f0.o; exit 7'; echo $?; ./other`, "^a\nf0.o\n7\non1\n$")
	// A guest has mounts of its own, which are watched as long as a bash-ll that has begun on that node lives.
	c.stock(nil, `cd /srv; mkfifo /tmp/hold; bash-ll -c 'read </tmp/hold' &
onnode 2 bash-ll -c 'echo 1 >/proc/$$/goto; until read n </proc/$$/where; [ $n = 1 ]; do :; done
until [ $(./other) != on1 ]; do sleep 0.05; done; read n </proc/$$/context; echo $n' </dev/null; echo >/tmp/hold; wait`, "^2\n$")
	c.stock(nil, leaves+"loadlevel -a off; until [ $(./job) = on1 ]; do :; done\n"+
		"./job; ./job; bash-ll -c './other; exit'; loadlevel -a on\n"+leaves, "^(on1\n){3}$")
	c.levelledJob()
	c.levelledWithoutDaemons()
}

// levelledJob: one of an interactive shell has its terminal.
func (c *cluster) levelledJob() {
	s := c.sit(1)
	s.keys(leaves + "/srv/job -; echo status $?\n")
	testkit.Eventually(c.t, "it waits for its input", func() bool {
		return c.login(1, "", "pgrep", "-xf", "/srv/job -").status == 0
	})
	s.keys("typed\n")
	s.expect(`on\d - typed\s+status 0`)
}

// levelledWithoutDaemons: no execve fails or hangs while the daemon is killed, though signals come all the time.
func (c *cluster) levelledWithoutDaemons() {
	c.stock(nil, leaves+fmt.Sprintf(`/usr/bin/python3 -c '
import os, signal as s, time
s.signal(s.SIGURG, lambda *_: 0)
while not os.path.exists("enough"):
    pid = os.fork() or os.execv("job", ["job", "9"])
    while not (end := os.waitpid(pid, os.WNOHANG))[0]: os.kill(pid, s.SIGURG); time.sleep(0.0003)
    assert end[1] == 9 << 8, end
' >/dev/null & for i in 1 2; do pkill -9 -P 1 -xf 'ssi node'; %s done; : >enough; wait $!`, leaves), "^$")
}
