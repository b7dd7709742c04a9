package services_test

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

// stampingUnit writes the time of its start to /run/NAME.started.
const stampingUnit = `[Service]
ExecStart=/bin/sh -c 'date +%%s%%N >/run/%N.started; exec sleep 9999'
`

// TestRestartTimes measures how soon a killed service runs again, under ssi and under Pacemaker on the same nodes.
// Each service is killed once, because both treat repeated failures differently.
func TestRestartTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	const samples = 7
	c := harness.StartServices(t, 3, vmtest.Services, func(root string) {
		testkit.Must(t, vmtest.Fetch(t.Context(), root, "--no-install-recommends corosync pacemaker pacemaker-cli-utils"))
		units := root + "/etc/systemd/system/"
		for i := range samples {
			testkit.WriteFile(t, fmt.Sprint(units, "own", i, ".service"), stampingUnit+"[X-SSI]\nPlace=2\n", 0o644)
			// ssi neither places nor monitors this one.
			testkit.WriteFile(t, fmt.Sprint(units, "peer", i, ".service"), stampingUnit+"[Unit]\nDefaultDependencies=no\n", 0o644)
		}
	}, func(o *lab.Options) { o.Disk = 2 << 30 })
	c.WaitSystemd(3)
	measure := func(prefix, command string) (times []time.Duration) {
		for i := range samples {
			name := fmt.Sprint(prefix, i)
			before := c.Script(2, fmt.Sprintf(`name=%s; pid=$(systemctl show -P MainPID $name)
				rm -f /run/$name.started; date +%%s%%N; %s`, name, command))
			c.WaitMatch(2, "cat /run/"+name+".started", `^\d+\n$`)
			took, err := time.ParseDuration(c.Script(2, "echo $(($(cat /run/"+name+".started) - "+before+"))ns"))
			testkit.Must(t, err)
			times = append(times, took.Round(time.Millisecond))
		}
		slices.Sort(times)
		return times
	}
	const kill = "test $pid != 0; kill -9 $pid"
	c.WaitMatch(1, "ssi service", "own0 +2 +2 ")
	t.Logf("systemctl start until the service runs: %v", measure("own", "systemctl start $name"))
	t.Logf("kill -9 until it runs again: %v", measure("own", kill))

	c.Script(1, pacemaker+"; ssi services crm_resource --delete -r peer -t primitive")
	for i := range samples {
		c.Script(1, fmt.Sprintf(`ssi services cibadmin -o resources -C -X '<primitive id="peer%d" class="systemd" type="peer%[1]d">
			<operations><op id="op%[1]d" name="monitor" interval="1s" timeout="100s"/></operations></primitive>'
			ssi services cibadmin -o constraints -C -X '<rsc_location id="at%[1]d" rsc="peer%[1]d" node="node2" score="INFINITY"/>'`, i))
	}
	c.Script(1, "ssi services crm_resource --wait")
	t.Logf("the same under Pacemaker, monitoring every second: %v", measure("peer", kill))
}

// TestMonitorCost measures the CPU time of a node with 100 idle services, before and after they get a placement.
func TestMonitorCost(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	c := harness.StartServices(t, 1, vmtest.Services, func(root string) {
		for i := range 100 {
			testkit.WriteFile(t, fmt.Sprint(root, "/etc/systemd/system/idle", i, ".service"),
				"[Service]\nExecStart=/bin/sleep 9999\n[Install]\nWantedBy=multi-user.target\n", 0o644)
		}
	}, func(o *lab.Options) { o.CFS = true })
	c.WaitSystemd(1)
	percent := func() float64 { // the median leaves out the work of starting
		const period = 10 * time.Second
		var used []time.Duration
		for range 5 {
			before := c.CPUTime()
			<-time.After(period)
			used = append(used, c.CPUTime()-before)
		}
		if slices.Sort(used); used[0] == 0 {
			t.Fatal("the kernel does not report the lab's CPU time")
		}
		return 100 * float64(used[len(used)/2]) / float64(period)
	}
	c.Script(1, "cd /etc/systemd/system; systemctl enable -q --now idle*")
	without := percent()
	c.Script(1, `sed -i '$a [X-SSI]\nPlace=any' /etc/systemd/system/idle*; systemctl daemon-reload`)
	c.WaitMatch(1, "systemctl list-units --no-legend 'ssi-watch-*' | wc -l", "^100\n$")
	with := percent()
	t.Logf("monitoring 100 services: %.2f%% of a core (%.2f%% with, %.2f%% without)", with-without, with, without)
}
