package storage_test

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"testing"
	"time"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestLeaks runs the workloads of TestFaults without faults. No program may fail, and each daemon's resources must
// level off: it compares their minimum in the second and the last quarter of the run, which ignores bursts.
func TestLeaks(t *testing.T) {
	if os.Getenv("SSI_TEST_LEAKS") == "" {
		t.Skip("skipped: it takes two hours; `make test-all AREA=leaks` runs it")
	}
	duration, err := time.ParseDuration(os.Getenv("SSI_TEST_LEAKS"))
	testkit.Must(t, err)
	c := startFaultRun(t, faultWorkloads)
	defer c.recorder.summarize()
	c.repair()
	c.recorder.takeErrors() // shared memory does not exist at first
	defer func() {          // also if a workload has stopped
		if errors := c.recorder.takeErrors(); len(errors) > 0 {
			t.Errorf("programs failed: %q", errors)
		}
	}()
	quarters := map[string][]harness.Usage{}
	for range 4 {
		for daemon, usage := range c.minimumUsage(duration / 4) {
			quarters[daemon] = append(quarters[daemon], usage)
		}
		c.repair() // fails if a workload has stopped
	}
	for _, daemon := range slices.Sorted(maps.Keys(quarters)) {
		q := quarters[daemon]
		t.Logf("%s: by quarter: %+v", daemon, q)
		if len(q) != 4 {
			t.Errorf("%s was restarted", daemon)
		} else if q[3].Files > q[1].Files+16 || q[3].Memory > q[1].Memory+8<<10 || q[3].Threads > q[1].Threads+8 {
			t.Errorf("%s keeps growing", daemon)
		}
	}
}

// minimumUsage samples all daemons for a period.
func (c *faultRun) minimumUsage(period time.Duration) map[string]harness.Usage {
	const samples = 20
	least := map[string]harness.Usage{}
	for range samples {
		<-time.After(period / samples)
		for _, n := range harness.FirstNodes(faultNodes) {
			for name, u := range c.DaemonUsage(n) {
				daemon := fmt.Sprintf("%s on node %d (PID %d)", name, n, u.PID)
				if m, ok := least[daemon]; ok {
					u.Files, u.Memory, u.Threads = min(u.Files, m.Files), min(u.Memory, m.Memory), min(u.Threads, m.Threads)
				}
				least[daemon] = u
			}
		}
	}
	return least
}
