package boot_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/proc"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// TestBootTimes measures the time from power-on to UP: for a single machine, repeatedly; for as many at once as the
// host can run; and for the first node, from the start of its kernel. Times come from the cluster's log, by the first
// node's clock. Run it with `make bench AREA=vm`.
func TestBootTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	const alone, together = 3, 6
	m := newMachines(t, 1+together, 1)
	m.Must(m.First, "ssi cluster init --name vm --node 1")
	m.WaitState(m.First, 1, "UP")
	m.WaitNetboot()
	nodes := make([]*vmtest.Machine, together)
	for i := range nodes {
		nodes[i] = m.NetbootNode(i + 2)
		m.Must(m.First, fmt.Sprintf("ssi addnode 52:54:00:55:00:%02x --node %d --class vm", i+2, i+2))
	}
	served(m, "vm")

	var times []time.Duration
	for range alone {
		began := clock(m)
		nodes[0].Start()
		m.WaitState(m.First, 2, "UP")
		used := cpuTime(t, nodes[0].PID())
		times = append(times, upSince(m, 2).Sub(began))
		t.Logf("alone: %v, %v of processor for the emulation", times[len(times)-1].Round(10*time.Millisecond), used)
		nodes[0].Cut()
		m.WaitState(m.First, 2, "DOWN")
	}
	slices.Sort(times)
	t.Logf("power-on to UP, alone: median %v", times[len(times)/2].Round(10*time.Millisecond))

	// iPXE busy-polls, so six machines would starve the boot server, which on real hardware has its own CPU.
	prefer(t, m.First.PID())
	began, first, used := clock(m), cpuTime(t, m.First.PID()), time.Duration(0)
	for _, n := range nodes {
		n.Start()
	}
	for i := range nodes {
		m.WaitState(m.First, i+2, "UP")
	}
	var last time.Time
	for i, n := range nodes {
		used += cpuTime(t, n.PID())
		if up := upSince(m, i+2); up.After(last) {
			last = up
		}
	}
	t.Logf("power-on to UP, %d at once: %v, %v of processor for their emulation, %v for the first node's",
		together, last.Sub(began).Round(10*time.Millisecond), used, cpuTime(t, m.First.PID())-first)
	for _, n := range nodes {
		n.Cut()
	}

	m.First.Type("ssi poweroff")
	m.First.Off()
	m.First.Start()
	m.First.Say(`first login: `)
	m.First.Type("root")
	m.First.Say(`# $`)
	m.WaitState(m.First, 1, "UP")
	up := m.Number("cut -d' ' -f1 /proc/uptime")
	kernel := clock(m).Add(-time.Duration(up * float64(time.Second)))
	t.Logf("first node, start of the kernel to UP: %v", upSince(m, 1).Sub(kernel).Round(10*time.Millisecond))
	for _, n := range status(m).Nodes {
		if n.Node == 1 && n.Machine != nil && n.Machine.Boot != nil {
			for _, p := range n.Machine.Boot.Phases {
				t.Logf("  %-24s from %5.2f s, %5.2f s", p.Name, p.Start.Seconds(), p.Took.Seconds())
			}
		}
	}
}

// served waits until machines of a hardware class get their own initramfs. The
// first node makes it, on its emulated processor.
func served(m *harness.Machines, class string) {
	m.T.Helper()
	m.WaitOutput(m.First, "dmesg | grep class="+class, "own initramfs")
}

// clock returns the time on the first machine.
func clock(m *harness.Machines) time.Time {
	m.T.Helper()
	return time.Unix(0, int64(m.Number("date +%s%3N")*1e6)) // microseconds and below are lost in a float64
}

// upSince is when a node came up, by the first machine's clock.
func upSince(m *harness.Machines, node int) time.Time {
	m.T.Helper()
	status := status(m)
	for _, n := range status.Nodes {
		if int(n.Node) == node && n.State == api.Up {
			return n.Since
		}
	}
	m.T.Fatalf("node %d is not UP: %+v", node, status)
	return time.Time{}
}

// status returns the cluster status as the first machine sees it.
func status(m *harness.Machines) api.ClusterStatus {
	m.T.Helper()
	var status api.ClusterStatus
	out := m.Must(m.First, "ssi cluster --json | tr -d '\\n'; echo") // one line, so no message splits it
	if i := strings.Index(out, "{"); i > 0 {
		out = out[i:]
	}
	if err := json.NewDecoder(strings.NewReader(out)).Decode(&status); err != nil {
		m.T.Fatalf("ssi cluster --json: %v: %s", err, out)
	}
	return status
}

// prefer gives the threads of a process more processor time than others.
func prefer(t *testing.T, pid int) {
	t.Helper()
	threads, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	testkit.Must(t, err)
	for _, th := range threads {
		tid, err := strconv.Atoi(th.Name())
		if err == nil {
			err = unix.Setpriority(unix.PRIO_PROCESS, tid, -10)
		}
		if err != nil && !errors.Is(err, unix.ESRCH) { // it has ended
			t.Fatal(err)
		}
	}
}

// cpuTime is the processor time of a process so far: proc_pid_stat(5), in the
// hundredths of a second of USER_HZ.
func cpuTime(t *testing.T, pid int) time.Duration {
	t.Helper()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	testkit.Must(t, err)
	fields := proc.StatFields(b)
	var sum time.Duration
	for _, f := range fields[11:13] { // utime and stime
		n, err := strconv.Atoi(f)
		testkit.Must(t, err)
		sum += time.Duration(n) * 10 * time.Millisecond
	}
	return sum
}
