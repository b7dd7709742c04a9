package storage_test

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

const (
	// servicesWorkload runs one placed service per node. It makes the lab boot Debian with systemd.
	servicesWorkload = "services"
	// maxServiceGap is how long a service may run nowhere although a node could run it.
	maxServiceGap = 30 * time.Second
	// resumeGrace is how long a paused node may take after its resumption to notice that its lease has expired.
	resumeGrace = time.Second
)

// A serviceHistory checks the reports of the instances of one service.
type serviceHistory struct {
	current string         // the newest instance
	node    id.Node        // where it runs
	last    time.Time      // its last report
	late    map[string]int // for each instance, the number of reports since a newer one began
}

// report records that an instance runs. The first late report may have been sent before the newer instance began.
func (h *serviceHistory) report(n id.Node, instance string, justResumed bool) error {
	if _, known := h.late[instance]; !known {
		h.late[instance], h.current, h.node = 0, instance, n
	}
	if instance == h.current {
		h.last = time.Now()
	} else if !justResumed {
		if h.late[instance]++; h.late[instance] == 2 {
			return fmt.Errorf("it still runs on node %d after it has started on node %d", n, h.node)
		}
	}
	return nil
}

func TestServiceHistory(t *testing.T) {
	h := &serviceHistory{late: map[string]int{}}
	for i, instance := range []string{"old", "old", "new", "old", "new", "old"} {
		if err := h.report(1, instance, false); (err != nil) != (i == 5) {
			t.Errorf("report %d: %v", i, err)
		}
	}
}

// recordService handles a report of testdata/faults/service.py. The caller holds r.mu.
func (r *faultRecorder) recordService(n id.Node, e faultEvent) {
	h := r.services[e.Object]
	if e.Text != h.current {
		fmt.Fprintln(r.trace, faultClock(), "node", n, "runs", e.Object, e.Text)
	}
	if err := h.report(n, e.Text, time.Since(r.resumed[n]) < resumeGrace); err != nil {
		r.t.Errorf("%s VIOLATION: service %s: %v", faultClock(), e.Object, err)
	}
}

func faultService(home id.Node) string { return "probe" + home.String() }

// withServices returns the lab option for servicesWorkload.
func withServices(t *testing.T) func(*lab.Options) {
	root := t.TempDir()
	harness.HostScript(t, root, "tar -xf '"+vmtest.DebianRoot(t, "systemd-sysv,dbus,python3,python3-lmdb")+"'")
	testkit.Must(t, os.Symlink(os.DevNull, root+"/etc/systemd/system/systemd-sysctl.service"))
	return func(o *lab.Options) { o.Root, o.Services = root, true }
}

// startServices places the services. They have no Restart=, so only the cluster restarts them.
func (c *faultRun) startServices() {
	c.WaitSystemd(faultNodes)
	c.Install("faults/service.py")
	for _, n := range harness.FirstNodes(faultNodes) {
		c.recorder.services[faultService(n)] = &serviceHistory{late: map[string]int{}}
		c.Script(1, fmt.Sprintf(`printf '%%s\n' [X-SSI] Place=any [Install] WantedBy=multi-user.target [Service] \
			'ExecStart=/usr/bin/python3 -B /srv/faults/service.py %%N' >/etc/systemd/system/%s.service
			systemctl enable -q %[1]s`, faultService(n)))
	}
	c.Script(1, "find /srv/faults /etc/systemd/system ! -type l -exec sync {} +")
}

// checkFailover is called before the repair of faults. If they have taken out one node that does not serve the root,
// the other two must run all services.
func (c *faultRun) checkFailover(victims []id.Node, faults []string) {
	has := func(kinds ...string) bool {
		return slices.ContainsFunc(faults, func(f string) bool { return slices.Contains(kinds, f) })
	}
	if len(slices.Compact(victims)) > 1 || victims[0] == 1 || has("cut-all", "blackout") ||
		!has("crash", "pause", "cut-node", "stop-node") {
		return
	}
	c.recorder.with(func() {
		for name, h := range c.recorder.services {
			if gap := time.Since(h.last); gap > maxServiceGap {
				c.T.Errorf("%s VIOLATION: service %s has run nowhere for %v during %v", faultClock(), name, gap, faults)
			}
		}
	})
}

// restoreServices is called when all nodes are UP. Every service must run without help. It is then moved back, so that
// the next fault hits a service on any node.
func (c *faultRun) restoreServices() {
	if len(c.recorder.services) == 0 {
		return
	}
	since := time.Now()
	for _, n := range harness.FirstNodes(faultNodes) {
		c.awaitService(faultService(n), "runs nowhere", maxServiceGap, func(h serviceHistory) bool { return h.last.After(since) })
	}
	for _, n := range harness.FirstNodes(faultNodes) {
		c.awaitService(faultService(n), "does not move back", testkit.Patience, func(h serviceHistory) bool {
			if h.node != n {
				c.attempt(n, fmt.Sprint("ssi service move ", faultService(n), " ", n))
			}
			return h.node == n
		})
	}
	c.logf("all services ran on their nodes within %.1f s", time.Since(since).Seconds())
}

func (c *faultRun) awaitService(name, problem string, limit time.Duration, ok func(serviceHistory) bool) {
	for start := time.Now(); ; <-time.After(250 * time.Millisecond) {
		var h serviceHistory
		if c.recorder.with(func() { h = *c.recorder.services[name] }); ok(h) {
			return
		}
		if time.Since(start) > limit {
			c.attempt(1, "ssi service ls --json; ssi journal -u "+name)
			c.logStatus()
			c.T.Fatalf("%s VIOLATION: service %s %s after %v", faultClock(), name, problem, limit)
		}
	}
}
