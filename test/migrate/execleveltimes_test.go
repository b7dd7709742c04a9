package migrate_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// pin binds all processes of node n to CPU n-1.
func pin(c *harness.Cluster, n id.Node) {
	c.Must(n, "sh", "-c", fmt.Sprintf("for p in $(pgrep -f '^(/sbin/)?ssi') 1; do taskset -acp %d $p; done; :", n-1))
}

// timed is how long a script takes in a directory of node 1.
func timed(c *harness.Cluster, dir, script string) time.Duration {
	c.T.Helper()
	got := c.RunLogin(1, "", "bash", "-c", "cd "+dir+"; TIMEFORMAT=%R; time { "+script+"; } >/dev/null")
	seconds, err := strconv.ParseFloat(strings.TrimSpace(got.Stderr), 64)
	if err != nil || got.Status != 0 {
		c.T.Fatalf("%s: %+v", script, got)
	}
	return time.Duration(seconds * float64(time.Second))
}

// TestExecLevellingTimes measures what levelling costs an exec, on nodes of one CPU each.
func TestExecLevellingTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	nodes := min(runtime.NumCPU(), 3)
	c := startPatient(t, nodes, "job.c")
	for n := range nodes {
		pin(c, id.Node(n+1))
	}
	execs := func(what, shell, program string, n int) {
		var all []time.Duration
		for range 5 {
			all = append(all, timed(c, "/srv", fmt.Sprintf("%s -c 'for i in {1..%d}; do ./%s; done'", shell, n, program)))
		}
		slices.Sort(all)
		t.Logf("fork, exec and wait, %s: %v, best %v", what, all[2]/time.Duration(n), all[0]/time.Duration(n))
	}
	c.Expect(nil, "cp /srv/job /srv/other", "^$")
	execs("without a list", "bash", "job", 500)
	c.Expect(nil, `printf '/srv/job\ngcc\n' >/cluster/etc/loadlevellist
until grep -q gcc /proc/cluster/loadlevellist; do sleep 0.1; done`, "^$")
	execs("not registered", "bash", "other", 500)
	execs("registered, with a free CPU", "bash", "job", 500)

	execs("below bash-ll, with a free CPU", "bash-ll", "other", 500)
	c.Expect(nil, "for i in 1 2; do chrt -i 0 sh -c 'while :; do :; done' </dev/null >/dev/null 2>&1 & done\n"+harness.LevellingPrelude, "^$")
	execs("sent to another node", "bash", "job", 40)
}

// throttle emulates a node's CPUs by limiting the whole node to a share of one host CPU.
func throttle(c *harness.Cluster, n id.Node, share float64) {
	c.T.Helper()
	const period = 10000 // µs
	dir := fmt.Sprintf("/sys/fs/cgroup/cpu/ssi-lab-%s-%d", c.Name, n)
	testkit.Must(c.T, os.Mkdir(dir, 0o755))
	move := func(to, from string) {
		testkit.Must(c.T, exec.Command("sh", "-c", `for p in $(find "$1" -name cgroup.procs | xargs cat); do echo $p >"$0"/cgroup.procs; done; :`, to, from).Run())
	}
	c.T.Cleanup(func() { move(filepath.Dir(dir), dir); _ = os.Remove(dir) })
	testkit.Must(c.T, os.WriteFile(dir+"/cpu.cfs_period_us", fmt.Append(nil, period), 0))
	testkit.Must(c.T, os.WriteFile(dir+"/cpu.cfs_quota_us", fmt.Append(nil, int(share*period)), 0))
	own, err := filepath.Glob(fmt.Sprintf("/sys/fs/cgroup/unified/ssi-lab-%s/*%d", c.Name, n))
	if err != nil || len(own) != 1 {
		c.T.Fatalf("the cgroup of node %d: %q, %v", n, own, err)
	}
	move(dir, own[0])
}

// TestBuildTimes measures a build on three nodes of two CPUs, which together get 90% of two processors.
func TestBuildTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	if _, err := os.Stat("/sys/fs/cgroup/cpu/cpu.cfs_quota_us"); err != nil {
		t.Skip("skipped: needs the controller cpu of cgroup v1")
	}
	const nodes = 3
	c := startPatient(t, nodes, "batch.py")
	c.Expect(nil, `mkdir /srv/b; cd /srv/b; /usr/bin/python3 ../batch.py 24 30; echo gcc >/cluster/etc/loadlevellist
until grep -q gcc /proc/cluster/loadlevellist; do sleep 0.1; done`, "^$")
	hosts := "localhost/2"
	for _, n := range harness.FirstNodes(nodes) {
		c.Must(n, "sh", "-c", "for p in $(pgrep -f '^(/sbin/)?ssi') 1; do taskset -acp 0,1 $p; done; :")
		if throttle(c, n, 0.6); n > 1 {
			c.Expect(nil, fmt.Sprintf("onnode -p %d distccd --daemon --allow 10.85.0.1 --listen 10.85.0.%[1]d -j 2 -N 0 "+
				"--user nobody </dev/null >/dev/null 2>&1", n), "^$")
			hosts += fmt.Sprintf(" 10.85.0.%d/2", n)
		}
	}
	builds := [][2]string{
		{"one node", "trap '' STKFLT; make -j2"},
		{"levelled", "make -j6"},
		{"distcc", "trap '' STKFLT; DISTCC_DIR=/tmp DISTCC_FALLBACK=0 DISTCC_HOSTS='" + hosts + "' make -j6 CC='distcc gcc'"},
	}
	times := make([][]time.Duration, len(builds))
	for range 3 {
		for i, b := range builds {
			times[i] = append(times[i], timed(c, "/srv/b", "rm -f *.o main; "+b[1]))
		}
	}
	for i, b := range builds {
		slices.Sort(times[i])
		t.Logf("build on %d nodes, %s: %v, %.2f times one node", nodes, b[0], times[i], times[0][1].Seconds()/times[i][1].Seconds())
	}
}
