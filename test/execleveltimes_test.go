package test

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"ssi/internal/id"
)

// pin gives node n the CPU n-1, for all that runs there.
func (c *cluster) pin(n id.Node) {
	c.do(n, "sh", "-c", fmt.Sprintf("for p in $(pgrep -f '^(/sbin/)?ssi') 1; do taskset -acp %d $p; done; :", n-1))
}

// timed is how long a script takes in a directory of node 1.
func (c *cluster) timed(dir, script string) time.Duration {
	c.t.Helper()
	got := c.login(1, "", "bash", "-c", "cd "+dir+"; TIMEFORMAT=%R; time { "+script+"; } >/dev/null")
	seconds, err := strconv.ParseFloat(strings.TrimSpace(got.stderr), 64)
	if err != nil || got.status != 0 {
		c.t.Fatalf("%s: %+v", script, got)
	}
	return time.Duration(seconds * float64(time.Second))
}

// TestExecLevellingTimes measures what levelling costs an exec, and a build on nodes of one CPU each.
func TestExecLevellingTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	nodes := min(runtime.NumCPU(), 3)
	c := startPatient(t, nodes, "job.c", "batch.py")
	for n := range nodes {
		c.pin(id.Node(n + 1))
	}
	execs := func(what, shell, program string, n int) {
		var all []time.Duration
		for range 5 {
			all = append(all, c.timed("/srv", fmt.Sprintf("%s -c 'for i in {1..%d}; do ./%s; done'", shell, n, program)))
		}
		slices.Sort(all)
		t.Logf("fork, exec and wait, %s: %v, best %v", what, all[2]/time.Duration(n), all[0]/time.Duration(n))
	}
	c.stock(nil, "cd /srv; cp job other; mkdir b; cd b; /usr/bin/python3 ../batch.py 16 40", "^$")
	execs("without a list", "bash", "job", 500)
	c.stock(nil, `printf '/srv/job\ngcc\n' >/cluster/etc/loadlevellist
until grep -q gcc /proc/cluster/loadlevellist; do sleep 0.1; done`, "^$")
	execs("not registered", "bash", "other", 500)
	execs("registered, with a free CPU", "bash", "job", 500)

	builds := [][2]string{
		{"one node", fmt.Sprintf("trap '' STKFLT; make -j%d", nodes)},
		{"levelled, a job for each CPU", fmt.Sprintf("make -j%d", nodes)},
		{"levelled, two for each", fmt.Sprintf("make -j%d", 2*nodes)},
	}
	if _, err := exec.LookPath("distccd"); err == nil {
		hosts := "localhost/2"
		for n := 2; n <= nodes; n++ {
			c.stock(nil, fmt.Sprintf("onnode -p %d distccd --daemon --allow 10.85.0.1 --listen 10.85.0.%[1]d -j 2 -N 0 "+
				"--user nobody </dev/null >/dev/null 2>&1", n), "^$")
			hosts += fmt.Sprintf(" 10.85.0.%d/2", n)
		}
		builds = append(builds, [2]string{"distcc, two for each", fmt.Sprintf("trap '' STKFLT; DISTCC_DIR=/tmp DISTCC_FALLBACK=0 "+
			"DISTCC_HOSTS='%s' make -j%d CC='distcc gcc'", hosts, 2*nodes)})
	}
	times := make([][]time.Duration, len(builds))
	for range 3 {
		for i, b := range builds {
			times[i] = append(times[i], c.timed("/srv/b", "rm -f *.o main; "+b[1]))
		}
	}
	for i, b := range builds {
		slices.Sort(times[i])
		t.Logf("build on %d nodes, %s: %v, %.2f times one node", nodes, b[0], times[i], times[0][1].Seconds()/times[i][1].Seconds())
	}

	execs("below bash-ll, with a free CPU", "bash-ll", "other", 500)
	c.stock(nil, "for i in 1 2; do chrt -i 0 sh -c 'while :; do :; done' </dev/null >/dev/null 2>&1 & done\n"+leaves, "^$")
	execs("sent to another node", "bash", "job", 40)
}
