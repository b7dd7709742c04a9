package services_test

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

// TestServicesOfOwnRoots: separately installed machines each run their own services. A service with a placement runs
// on just one of the machines that have it.
func TestServicesOfOwnRoots(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartServices(t, 3, vmtest.Services, nil, func(o *lab.Options) { o.Apart = true })
	c.WaitSystemd(3)
	const crons = `onall --no-prefix sh -c 'ssi services pgrep -x cron >/dev/null && clusternode_num; true'`
	c.WaitMatch(1, crons, `^1\n2\n3\n$`)
	c.Expect(nil, "touch /etc/mine; onnode 2 ls /etc/mine 2>&1; true", "No such file")

	c.ExpectStatus(nil, `ssi service place cron any`, 0, `cron runs on node [123].\n$`, "")
	c.WaitMatch(1, crons, `^[123]\n$`)
	c.Expect(nil, `onall --no-prefix systemctl is-active cron`, `^(active\n){3}$`)
	c.ExpectStatus(nil, `ssi service move cron 2`, 0, `^(Still running.*\n|Starting on.*\n)?cron runs on node 2.\n$`, "")
	c.WaitMatch(1, crons, `^2\n$`)
	testkit.Must(t, c.Crash(c.Context(), 2))
	c.WaitMatch(1, crons, `^[13]\n$`)
	testkit.Must(t, c.StartNode(c.Context(), 2))
	c.WaitServing(harness.FirstNodes(3))
	c.WaitSystemd(3)
	c.WaitMatch(1, crons, `^[13]\n$`)

	// `ssi service run` also creates a clusterwide service. Conflicting placements in a node's files are reported.
	const runs = `onall --no-prefix sh -c 'ssi services pgrep -f "sleep 9876[5]" >/dev/null && clusternode_num; true'`
	c.ExpectStatus(nil, `ssi service run --name probe --place 2 sleep 98765`, 0, `^(Still running.*\n|Starting on.*\n|Waiting for.*\n)?probe runs on node 2.\n$`, "")
	c.WaitMatch(1, runs, `^2\n$`)
	c.ExpectStatus(nil, `ssi service place probe any`, 0, `^(Still running.*\n|Starting on.*\n|Waiting for.*\n)?probe runs on node 2.\n$`, "")
	c.Must(3, "ssi", "service", "place", "--here", "cron", "3")
	c.WaitMatch(1, crons, `^3\n$`)
	c.WaitMatch(1, "ssi status", `sets "any", but other nodes set "3", which applies`)
	c.Expect(nil, `ssi service rm probe`, `^probe is removed`)
	c.WaitMatch(1, runs, `^$`)

	// A machine that starts without a quorum runs its own services, but none with a placement.
	for _, n := range harness.FirstNodes(3) {
		testkit.Must(t, c.Crash(c.Context(), n))
	}
	testkit.Must(t, c.StartNode(c.Context(), 3))
	testkit.Eventually(t, "its own services", func() bool { return serviceRuns(c, 3, "multi-user.target") && serviceRuns(c, 3, "ssh") })
	if out, _ := c.Try(3, "pgrep", "-x", "cron"); out != "" {
		t.Errorf("cron runs there: process %s", out)
	}
}
