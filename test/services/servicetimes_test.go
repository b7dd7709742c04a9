package services_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

// probe is a service that is ready as soon as it starts; %s is its placement.
const probe = "[Unit]\nStartLimitIntervalSec=0\n[X-SSI]\nPlace=%s\n[Service]\nExecStart=/bin/sleep 98765\n[Install]\nWantedBy=multi-user.target\n"

// TestServiceTimes measures the overhead of services under ssi, the latency of a request to another node, and service
// failover compared with Pacemaker on the same nodes.
func TestServiceTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	c := harness.StartServices(t, 3, vmtest.Services, func(root string) {
		testkit.Must(t, vmtest.Fetch(t.Context(), root, "corosync pacemaker pacemaker-cli-utils"))
		testkit.WriteFile(t, filepath.Join(root, "etc/systemd/system/peer.service"), "[X-SSI]\nPlace=every\n[Service]\nExecStart=/bin/sleep 98766\n", 0o644)
		testkit.WriteFile(t, filepath.Join(root, "etc/systemd/system/near.service"), fmt.Sprintf(probe, "1"), 0o644)
		testkit.WriteFile(t, filepath.Join(root, "etc/systemd/system/far.service"), fmt.Sprintf(probe, "any"), 0o644)
	}, func(o *lab.Options) { o.Disk = 2 << 30 })
	c.WaitSystemd(3)
	c.Expect(nil, "systemctl enable -q --now near far", "")
	c.ExpectStatus(nil, "ssi service move far 2", 0, "", "")

	const forks = `i=0; while [ $i -lt 1000 ]; do /bin/true; i=$((i+1)); done`
	own, theirs := least(c, 5, forks), least(c, 5, "ssi services sh -c '"+forks+"'")
	t.Logf("1000 programs, the least of five: in a cgroup of the node %v, by a service %v: %.2fx", own, theirs, float64(theirs)/float64(own))
	t.Logf("memory of the roles beside systemd: %s kB", strings.TrimSpace(c.Must(1, "unshare", "-m", "sh", "-c",
		`umount -l /proc # that of the machine is below
for p in /proc/[0-9]*; do case "$(tr '\0' ' ' <$p/cmdline)" in "ssi init "|"ssi world "|"/usr/sbin/ssi relay ") cat $p/smaps_rollup;; esac; done | awk '/^Pss:/ {n += $2} END {print n}'`)))
	for _, order := range []string{"is-active", "restart"} {
		here, there := least(c, 20, "systemctl "+order+" near"), least(c, 20, "systemctl "+order+" far")
		t.Logf("systemctl %s, the least of 20: %v here, %v on another node", order, here, there)
	}

	took, since := failovers(c, "far", "until ssi service move far 2 2>/dev/null; do sleep 0.2; done")
	t.Logf("power cut until the service runs elsewhere, five times: %v; after ssi had declared its node dead: %v", took, since)
	if got := c.RunLogin(1, "", "sh", "-c", pacemaker); got.Status != 0 {
		t.Fatalf("Pacemaker: %+v", got)
	}
	took, _ = failovers(c, "peer", pacemakerReady+"ssi services crm_resource --move -r peer -N node2 && until onnode 2 ssi services systemctl is-active -q peer; do sleep 0.2; done")
	t.Logf("the same by Pacemaker: %v", took)
}

// Pacemaker with its defaults, but for fencing, for which nodes of a lab have no device.
const (
	pacemakerReady = `until ssi services crm_mon -1 2>/dev/null | grep -q "Online:.*node1 node2 node3"; do sleep 0.5; done; `
	pacemaker      = `set -e; export DEBIAN_FRONTEND=noninteractive
apt-get install -y --no-install-recommends corosync pacemaker pacemaker-cli-utils >/tmp/log 2>&1 || { cat /tmp/log; exit 1; }
mklocalfile /var/lib/pacemaker /var/lib/corosync
printf '%s\n' 'totem {' 'version: 2' 'cluster_name: peer' 'transport: knet' '}' 'quorum {' 'provider: corosync_votequorum' '}' 'nodelist {' >/etc/corosync/corosync.conf
for n in 1 2 3; do printf '%s\n' 'node {' "ring0_addr: 10.85.0.$n" "name: node$n" "nodeid: $n" '}'; done >>/etc/corosync/corosync.conf
echo '}' >>/etc/corosync/corosync.conf
ssi service place corosync every
ssi service place pacemaker every
for n in 1 2 3; do onnode $n ssi services systemctl restart corosync pacemaker; done
` + pacemakerReady + `
ssi services crm_attribute -n stonith-enabled -v false
ssi services cibadmin -o resources -C -X '<primitive id="peer" class="systemd" type="peer"/>'`
)

// failovers moves a service to node 2 and cuts that node's power, five times. It returns the sorted times until the
// service ran elsewhere, from the power cut and from when ssi declared the node dead.
func failovers(c *harness.Cluster, service, move string) (took, since []time.Duration) {
	c.T.Helper()
	for range 5 {
		if got := c.RunLogin(1, "", "sh", "-c", move); got.Status != 0 {
			c.T.Fatalf("%s: %+v", move, got)
		}
		epoch, cut := len(c.History(1)), time.Now()
		testkit.Must(c.T, c.Crash(c.Context(), 2))
		at := startOf(c, service)
		c.WaitState(1, 2, api.Down)
		took, since = append(took, at.Sub(cut).Round(time.Millisecond)), append(since, at.Sub(c.History(1)[epoch].Time).Round(time.Millisecond))
		testkit.Must(c.T, c.StartNode(c.Context(), 2))
		c.WaitState(1, 2, api.Up)
		c.WaitSystemd(2)
	}
	slices.Sort(took)
	slices.Sort(since)
	return took, since
}

// least returns the shortest run time of a user's command on node 1.
func least(c *harness.Cluster, times int, command string) time.Duration {
	c.T.Helper()
	got := c.RunLogin(1, "", "sh", "-c", fmt.Sprintf("for i in $(seq %d); do a=$(date +%%s%%N); %s >/dev/null; echo $(($(date +%%s%%N)-a)); done | sort -n | head -n 1", times, command))
	ns, err := strconv.ParseInt(strings.TrimSpace(got.Stdout), 10, 64)
	if err != nil || got.Stderr != "" {
		c.T.Fatalf("%s: %+v", command, got)
	}
	return time.Duration(ns).Round(time.Microsecond)
}

// startOf waits until node 1 or 3 runs a service that has the name of a probe, and returns since when.
func startOf(c *harness.Cluster, service string) (at time.Time) {
	c.T.Helper()
	testkit.Eventually(c.T, service+" runs", func() bool {
		for _, n := range []id.Node{1, 3} {
			out, _ := c.Try(n, "ssi", "services", "systemctl", "show", "--timestamp=us+utc", "-P", "ExecMainStartTimestamp", service)
			var err error
			if at, err = time.Parse("Mon 2006-01-02 15:04:05.000000 MST", strings.TrimSpace(out)); err == nil && serviceRuns(c, n, service) {
				return true
			}
		}
		return false
	})
	return at
}

// serviceRuns reports whether systemd of a node runs a service.
func serviceRuns(c *harness.Cluster, n id.Node, service string) bool {
	_, status := c.Try(n, "ssi", "services", "systemctl", "is-active", "-q", service)
	return status == 0
}
