package storage_test

import (
	"regexp"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// TestHealthShowsFaults injects each lasting fault of TestFaults into node 3, or its link to node 2. All health views
// of node 1 must show it, and must show no problem after the repair.
func TestHealthShowsFaults(t *testing.T) {
	t.Parallel()
	run := &faultRun{reservedDisk: startReserved(t, "64M")}
	run.MountShared("rw")
	run.heldBy(2)
	views := run.OpenHealthViews(1)
	views.Wait(run.Cluster, "^$")

	const down, hung = "warning node 3", "warning daemon 3"
	const cut = "warning (network|node) [23]" // a node that loses the leader is declared down
	shows := map[string]string{
		"full-disk": "critical disk 2", "cut-all": "critical quorum 1",
		"loss": "warning network [123]", "cut-one-way": cut, "cut-link": cut,
		"stop-node": down, "cut-node": down, "pause": down, "crash": down,
		"stop-iod": hung, "stop-rexecd": hung, "stop-spawn": hung, "stop-mount": hung,
	}
	pattern := ""
	if testing.Short() {
		pattern = "full-disk|crash"
	}
	for _, kind := range run.faultKinds(regexp.MustCompile(pattern)) {
		// What is killed restarts at once, and the kernel sends SIGCONT to a CFS client when its lease ends (see
		// expiry.Alarm). A blackout leaves no node to ask; the alert SSINoMetrics covers it.
		if strings.HasPrefix(kind.name, "kill-") || kind.name == "stop-cfs" || kind.name == "blackout" {
			continue
		}
		run.Subtest(kind.name, func(c *harness.Cluster) {
			if shows[kind.name] == "" {
				c.T.Fatal("add the finding that this fault must cause")
			}
			testkit.Must(c.T, kind.inject(3, 2))
			views.Wait(c, shows[kind.name])

			testkit.Must(c.T, c.Heal(c.Context(), 0, 0))
			if state := run.machine(3).State; state == lab.Paused {
				testkit.Must(c.T, c.Resume(c.Context(), 3))
			} else if state == lab.Off {
				testkit.Must(c.T, c.StartNode(c.Context(), 3))
				run.connect(3)
			}
			c.Try(3, "pkill", "-CONT", "-P", "1", "-xf", "ssi ("+faultDaemons+")")
			c.WaitServing(harness.FirstNodes(faultNodes))
			// The warning about writes that a dead node may have lost stays until it is dismissed.
			c.Script(1, "rm -f /srv/d/filler; sync /srv/d; for n in 1 2 3; do ssi clreg del /cfs-lost/$n || true; done")
			views.Wait(c, "^$")
		})
	}
}
