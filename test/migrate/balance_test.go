package migrate_test

import (
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// spinners defines a shell function that starts busy-looping shells, after some set-up commands, and prints their
// PIDs. They are forked, so levelling at exec does not place them.
const spinners = `spinners() {
	$1 -c "$3
		for i in \$(seq $2); do (while :; do :; done) >/dev/null 2>&1 & echo \$!; done" </dev/null
}
`

// startLevelled makes a lab whose nodes count one CPU each, with the shell /srv/spin registered.
func startLevelled(t *testing.T, nodes int) *harness.Cluster {
	c := startPatient(t, nodes)
	for n := range nodes {
		c.Must(id.Node(n+1), "sh", "-c", `taskset -cp $(taskset -cp $$ | sed 's/.*[ ,-]//') $(pgrep -P 1 -xf 'ssi node')`)
	}
	c.Expect(nil, `cp /bin/sh /srv/spin; echo /srv/spin >/cluster/etc/loadlevellist
until [ $(onall cat /proc/cluster/loadlevellist | grep -c /srv/spin) = `+fmt.Sprint(nodes)+` ]; do sleep 0.1; done`, "^$")
	return c
}

// spin starts spinners on node 1.
func spin(c *harness.Cluster, shell string, count int, first string) []string {
	c.T.Helper()
	got := c.RunLogin(1, "", "sh", "-c", spinners+`spinners "$@"`, "sh", shell, fmt.Sprint(count), first)
	pids := strings.Fields(got.Stdout)
	if len(pids) != count {
		c.T.Fatalf("%+v", got)
	}
	return pids
}

// runQueues returns the number of runnable tasks on each node, as "[3 0 0]".
func runQueues(c *harness.Cluster) string {
	loads, err := harness.Call[api.Loads](c.Context(), c, 1, api.ProcessLoads, api.ListLoads{})
	testkit.Must(c.T, err)
	var all []int
	for _, l := range loads.Loads {
		all = append(all, l.Running)
	}
	return fmt.Sprint(all)
}

func awaitRunQueues(c *harness.Cluster, want string) {
	c.T.Helper()
	last := ""
	testkit.Eventually(c.T, "run queues of "+want, func() bool {
		if now := runQueues(c); now != last {
			c.T.Log("run queues:", now)
			last = now
		}
		return last == want
	})
}

// TestBalance: only registered processes migrate to nodes with spare capacity.
func TestBalance(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := startLevelled(t, 3)
	c.Expect(nil, "loadlevel; loadlevel -a off; loadlevel; ssi balance --dry-run -n 1",
		"^1: on\n1: off\nnode 1: levelling is off.*\nnode 1: nothing moves: no registered program is busy\n$")
	c.ExpectStatus([]string{"setpriv", "--reuid=65534"}, "loadlevel on", 1, "^$", "only root")
	for _, wrong := range []string{"loadlevel maybe", "loadlevel -a -n 2 on", "ssi balance"} {
		c.ExpectStatus(nil, wrong, 2, "^$", ".")
	}
	c.ExpectStatus(nil, "ssi balance --dry-run -n 9", 1, "^$", "node 9")

	other := spin(c, "/bin/sh", 1, "")[0]
	pinned := spin(c, "/srv/spin", 1, "trap '' 16")[0]
	device := spin(c, "/srv/spin", 1, "exec 3</dev/ptmx")[0]
	spin(c, "/srv/spin", 3, "")
	awaitRunQueues(c, "[6 0 0]")
	c.Expect(nil, "loads -v -n 2", `^2: \d+  \d+ tasks on 1 CPUs .* levelling off\n$`)
	c.Expect(nil, "ssi balance --dry-run", `(?s)node 1: \d+ "spin" would move to node 2: \d+ tasks on 1 CPUs here.*`+
		pinned+` "spin" stays: it is pinned.*node 3: nothing moves`)
	var all api.Decisions
	testkit.Must(t, json.Unmarshal([]byte(c.Must(2, "ssi", "balance", "--dry-run", "--json")), &all))
	if text := fmt.Sprint(all); !strings.Contains(text, device) || strings.Contains(text, other) {
		t.Errorf("%s names %s, which is not registered, or not %s", text, other, device)
	}
	awaitRunQueues(c, "[6 0 0]")

	c.Expect(nil, "loadlevel on; loadlevel -n 2 on; onnode 2 sh -c 'until loadlevel | grep -q on; do :; done'; loadlevel -a",
		"^1: on\n2: on\n3: off\n$")
	awaitRunQueues(c, "[3 3 0]")
	c.Expect(nil, "ssi balance --dry-run -n 1", "node 3 is not a target: levelling is off there")
	c.Expect(nil, "loadlevel -a on", "^$")
	awaitRunQueues(c, "[3 2 1]") // one migrates again; those left on node 1 cannot
	c.WaitLog(1, "cannot migrate a process to level the load", device, "ptmx")
	c.Expect(nil, "ssi balance --dry-run -n 1", device+` "spin" stays: its last migration failed: .*ptmx`)
	c.Expect(nil, fmt.Sprintf("for p in %s %s %s; do where_pid $p; done", other, pinned, device), "^1\n1\n1\n$")
}

// TestBalanceTimes measures how soon 16 processes of one node are spread over four, and what deciding costs.
func TestBalanceTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	c := startLevelled(t, 4)
	used := func() time.Duration { // CPU time of node 1's daemon
		pid, _, _ := c.NodeDaemon(1)
		ticks, err := strconv.Atoi(strings.TrimSpace(c.Must(1, "awk", "{print $14 + $15}", "/proc/"+pid+"/stat")))
		testkit.Must(t, err)
		return time.Duration(ticks) * 10 * time.Millisecond
	}
	share := func(what string) {
		for _, on := range []string{"on", "off"} {
			c.Expect(nil, "loadlevel -a "+on+"; sleep 4", "^$")
			before, began := used(), time.Now()
			c.Expect(nil, "sleep 12", "^$")
			t.Logf("%s, levelling %s: the daemon takes %.1f%% of a core", what, on,
				100*float64(used()-before)/float64(time.Since(began)))
		}
		c.Expect(nil, "loadlevel -a on", "^$")
	}
	for range 3 {
		c.Expect(nil, "pkill -x spin; sleep 15", "^$") // let the load averages decay
		began := time.Now()
		spin(c, "/srv/spin", 16, "")
		awaitRunQueues(c, "[4 4 4 4]")
		t.Logf("16 processes are 4 on each node after %v", time.Since(began).Round(time.Millisecond))
	}
	share("4 on each node")
	c.Expect(nil, "pkill -x spin", "^$")
	share("idle")
}
