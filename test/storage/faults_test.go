package storage_test

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

const (
	faultNodes     = 3
	faultWorkloads = "sqlite-wal,sqlite-rollback,lmdb,append,rename,counter,root-counter,shm,migrate,onnode"
	// privateWorkloads depend only on their own node and the root's server.
	privateWorkloads = "private-counter,private-onnode"
	faultSupervisor  = "/usr/bin/python3 -B /srv/faults/supervisor.py"
)

// A faultRun is the cluster of TestFaults. Node 1 serves the root; nodes 2 and 3 take /srv/d over from each other.
type faultRun struct {
	reservedDisk
	recorder      *faultRecorder
	seed          uint64
	boots         map[id.Node]int // the boot of each node that has the disk and the recorder's socket
	stopListening map[id.Node]func()
	incarnations  map[id.Node]id.Incarnation // after the last repair
	shmObjects    int
	diskFull      bool
}

// TestFaults runs the programs of testdata/faults on all nodes of one cluster under random faults. A program may wait,
// fail or be killed. It must never see wrong data, and must succeed again on every node after each repair.
// docs/testing.md lists the environment variables.
func TestFaults(t *testing.T) {
	if os.Getenv("SSI_TEST_FAULTS") == "" {
		t.Skip("skipped: it needs the machine to itself; `make test-all AREA=faults` and a step of `make test` run it")
	}
	var duration time.Duration
	rounds, err := strconv.Atoi(os.Getenv("SSI_TEST_FAULTS"))
	if err != nil {
		duration, err = time.ParseDuration(os.Getenv("SSI_TEST_FAULTS"))
	}
	testkit.Must(t, err)
	pattern, err := regexp.Compile(os.Getenv("SSI_TEST_FAULT_KINDS"))
	testkit.Must(t, err)
	c := startFaultRun(t, faultWorkloads+","+privateWorkloads+","+servicesWorkload)
	schedule := faultSchedule{random: rand.New(rand.NewPCG(c.seed, 0)), kinds: c.faultKinds(pattern)}
	if len(schedule.kinds) == 0 {
		t.Fatalf("no fault matches %q", pattern)
	}
	tally := &faultTally{strict: rounds > 0}
	defer tally.summarize(c)
	defer c.recorder.summarize()
	c.repair()
	for end := time.Now().Add(duration); time.Now().Before(end) || tally.rounds < rounds; {
		tally.playRound(c, &schedule)
	}

	c.logf("final blackout and audit of the disk")
	testkit.Must(t, c.faultKinds(regexp.MustCompile("blackout"))[0].inject(1, 0))
	c.recorder.with(func() { c.recorder.audit = true })
	c.repair()
}

func startFaultRun(t *testing.T, defaultWorkloads string) *faultRun {
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("SSI_TEST_SEED"), fmt.Sprint(rand.Uint32())), 10, 64)
	testkit.Must(t, err)
	t.Logf("SSI_TEST_SEED=%d", seed)
	c := &faultRun{seed: seed, boots: map[id.Node]int{}, stopListening: map[id.Node]func(){},
		incarnations: map[id.Node]id.Incarnation{}}
	workloads := strings.Split(cmp.Or(os.Getenv("SSI_TEST_WORKLOADS"), defaultWorkloads), ",")
	options := []func(*lab.Options){func(o *lab.Options) { o.Seed, o.Former = seed, os.Getenv("SSI_TEST_BINARY") }}
	if slices.Contains(workloads, servicesWorkload) {
		options = append(options, withServices(t))
	}
	c.reservedDisk = startReserved(t, "512M", options...)
	c.MountShared("rw")
	c.heldBy(2)
	c.Script(1, "mkdir /srv/faults")
	c.Install("faults/supervisor.py", "faults/workloads.py")
	c.Script(1, faultSupervisor+" setup; find /srv/faults /srv/d -exec sync /srv {} +")

	logs := faultLogDir(t)
	trace := harness.CreateFile(t, logs+"/events", "")
	t.Cleanup(func() {
		testkit.Must(t, trace.Close())
		for n := 1; n <= faultNodes; n++ {
			testkit.WriteFile(t, fmt.Sprint(logs, "/node", n), c.ConsoleLog(n), 0o644)
		}
	})
	c.recorder = newFaultRecorder(t, workloads, trace)
	if slices.Contains(workloads, servicesWorkload) {
		c.startServices()
	}
	return c
}

// faultLogDir creates the directory for the trace and the nodes' logs. It remains if the test fails.
func faultLogDir(t *testing.T) string {
	if dir := os.Getenv("SSI_TEST_LOGS"); dir != "" {
		testkit.Must(t, os.MkdirAll(dir, 0o755))
		return dir
	}
	dir, err := os.MkdirTemp("", "ssi-faults-")
	testkit.Must(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the trace and the logs of the nodes are in %s", dir)
		} else {
			testkit.Must(t, os.RemoveAll(dir))
		}
	})
	return dir
}

func (c *faultRun) logf(format string, args ...any) {
	c.T.Helper()
	line := faultClock() + " " + fmt.Sprintf(format, args...)
	c.T.Log(line)
	fmt.Fprintln(c.recorder.trace, line)
}

func (c *faultRun) machine(n id.Node) lab.NodeStatus {
	status, err := c.Status(c.Context())
	testkit.Must(c.T, err)
	return status.Nodes[n-1]
}

// attempt runs a script as a user of a node that may not have recovered yet, and reports whether it succeeded.
func (c *faultRun) attempt(n id.Node, script string) bool {
	ctx, cancel := context.WithTimeout(c.T.Context(), 5*time.Second)
	defer cancel()
	out, status, err := c.Exec(ctx, n, "sh", "-ec", script)
	fmt.Fprintf(c.recorder.trace, "%s node %d ran %q: status %d, %q, %v\n", faultClock(), n, script, status, out, err)
	return err == nil && status == 0
}

// repair ends all faults, and waits until every worker of every node has completed a new operation.
func (c *faultRun) repair() {
	c.logf("repair")
	testkit.Must(c.T, c.Heal(c.Context(), 0, 0))
	for _, n := range harness.FirstNodes(faultNodes) {
		c.revive(n)
		c.signalDaemons(n, faultDaemons, unix.SIGCONT)
	}
	var since int
	c.recorder.with(func() { since = c.recorder.lastID })
	for start := time.Now(); ; time.Sleep(250 * time.Millisecond) {
		ready := c.restoreWorkers()
		stalled := c.recorder.stalled(since)
		if ready && len(stalled) == 0 {
			c.logf("all workers made progress within %.1f s", time.Since(start).Seconds())
			c.restoreServices()
			return
		}
		if time.Since(start) > testkit.Patience {
			c.logStatus()
			c.T.Fatalf("%s no progress (all nodes ready: %v): %v", faultClock(), ready, stalled)
		}
	}
}

// revive resumes or starts a node. After each boot it gives the node its disk and the recorder's socket.
func (c *faultRun) revive(n id.Node) {
	if state := c.machine(n).State; state == lab.Paused {
		c.recorder.with(func() { c.recorder.resumed[n] = time.Now() })
		testkit.Must(c.T, c.Resume(c.Context(), n))
	} else if state == lab.Off {
		testkit.Must(c.T, c.StartNode(c.Context(), n))
	}
	m := c.machine(n)
	if m.State != lab.On || m.Boots == c.boots[n] {
		return
	}
	if c.boots[n] > 0 {
		c.stopListening[n]()
		if port := c.ports[n]; port != nil {
			port.Cut()
			c.connect(n)
		}
	}
	root, err := c.Root(c.Context(), n)
	testkit.Must(c.T, err)
	c.boots[n], c.stopListening[n] = m.Boots, c.recorder.listen(n, root)
}

// restoreWorkers does what an operator would after a fault: it frees disk space, replaces lost shared memory and starts
// programs. It reports whether all nodes are UP and the disk has room.
func (c *faultRun) restoreWorkers() bool {
	for _, n := range harness.FirstNodes(faultNodes) {
		c.revive(n)
		s, err := harness.Call[api.ClusterStatus](c.Context(), c.Cluster, n, api.MethodClusterStatus, api.StatusParams{})
		self, _ := s.Find(n)
		if err != nil || !s.Serving || self.State != api.Up {
			return false
		}
		c.incarnations[n] = self.Incarnation
	}
	c.diskFull = c.diskFull && !c.attempt(1, "test -d /srv/d/lmdb; rm -f /srv/d/filler; sync /srv/d")
	r := c.recorder
	var shm string
	var silent []id.Node
	r.with(func() {
		shm = r.shm
		silent = slices.DeleteFunc(harness.FirstNodes(faultNodes), func(n id.Node) bool { return time.Since(r.polls[n]) < 2*time.Second })
	})
	if shm == "" {
		c.shmObjects++
		shm = fmt.Sprint("counter-", c.shmObjects)
		if c.attempt(id.Node(c.shmObjects%faultNodes+1), "truncate -s 8 /dev/shm/"+shm) {
			r.with(func() { r.shm, r.lastShm = shm, shm })
		}
	}
	for _, n := range silent { // a second supervisor on a node exits at once
		c.attempt(n, fmt.Sprint("test -d /srv/d/lmdb; setsid -f ", faultSupervisor, " ", c.seed, " </dev/null >>/run/faults.log 2>&1"))
	}
	return !c.diskFull
}

// logStatus logs what helps to explain a stall, and makes the daemons dump their goroutines to the logs of the nodes.
func (c *faultRun) logStatus() {
	for _, n := range harness.FirstNodes(faultNodes) {
		out, _, err := c.Console(c.Context(), n, "timeout", "-sKILL", "20", "sh", "-c",
			"tail -5 /run/faults.log; ps -eLo pid,stat,wchan:30,comm | uniq | grep -Ev 'futex.*ssi|poll|sleep'; ssi status; ssi cfs status; grep -r . /run/ssi/surrogates")
		c.T.Logf("node %d (%v):\n%s", n, err, out)
	}
	for _, n := range harness.FirstNodes(faultNodes) {
		for _, daemon := range []string{"rexecd", "node", "iod", "cfs"} {
			c.signalDaemons(n, daemon, unix.SIGABRT)
			<-time.After(500 * time.Millisecond) // keeps the dumps apart
		}
	}
}
