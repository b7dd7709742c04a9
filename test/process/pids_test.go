package process_test

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// processes returns the cluster's process list as node n reports it.
func processes(c *harness.Cluster, n id.Node) []api.Process {
	c.T.Helper()
	client, err := c.Dial(c.Context(), n)
	testkit.Must(c.T, err)
	defer func() { _ = client.Close() }()
	var list []api.Process
	testkit.Must(c.T, client.Stream(c.Context(), api.ProcessList, api.ListProcesses{}, func(raw json.RawMessage) error {
		var b api.ProcessBatch
		if err := json.Unmarshal(raw, &b); err != nil {
			return err
		}
		if b.Error != "" {
			return fmt.Errorf("the list of node %d: %s", b.Node, b.Error)
		}
		list = append(list, b.Processes...)
		return nil
	}))
	return list
}

// TestPIDs: user processes have unique PIDs that identify their node, and are reachable from every node.
func TestPIDs(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3)
	for n := id.Node(1); n <= 3; n++ {
		for from := id.Node(1); from <= 3; from++ {
			c.Must(from, "onnode", n.String(), "sh", "-c", fmt.Sprintf("setsid sleep 6%d%d </dev/null >/dev/null 2>&1 & true", n, from))
			c.WaitProcesses(n, fmt.Sprintf("sleep 6%d%d", n, from), 1)
		}
		c.Must(n, "sh", "-c", fmt.Sprintf("setsid sleep 6%d9 </dev/null >/dev/null 2>&1 & true", n))
		c.WaitProcesses(n, fmt.Sprintf("sleep 6%d9", n), 1)
	}
	checkWindows(c, 12)

	// PID allocation wraps around within the node's range. Most of the tasks are threads, which also use up PIDs.
	storm := `import os, threading
low, last, turns = int(os.environ["SSI_NODE"]) << 15, 0, 0
def check(number):
    global last, turns
    assert low <= number < low + 32768, (number, low)
    turns += number < last
    last = number
for i in range(5000):
    t = threading.Thread(target=lambda: check(threading.get_native_id()))
    t.start()
    t.join()
    if i % 500 == 0:
        pid = os.fork()
        if pid == 0:
            os._exit(0)
        os.waitpid(pid, 0)
        check(pid)
print(turns)
`
	turns := 0
	for range 7 {
		out := c.Must(1, "onnode", "2", "python3", "-c", storm)
		n, err := strconv.Atoi(strings.TrimSpace(out))
		if err != nil {
			t.Fatalf("the storm ended with %q", out)
		}
		turns += n
		if testing.Short() {
			break
		}
	}
	if turns == 0 && !testing.Short() {
		t.Error("35000 tasks did not go round the window of 32768")
	}
	list := checkWindows(c, 12)

	// Reach each process from another node.
	for _, p := range list {
		from := p.Node%3 + 1
		if got := c.Must(from, "where_pid", fmt.Sprint(p.PID)); got != p.Node.String()+"\n" {
			t.Errorf("where_pid %d on node %d: %q, it is on node %d", p.PID, from, got, p.Node)
		}
		c.Must(from, "ssi", "kill", "-KILL", fmt.Sprint(p.PID))
		c.WaitProcesses(p.Node, strings.Join(p.Args, " "), 0)
	}
	c.MustFail(2, 1, []string{"No such process"}, "ssi", "kill", fmt.Sprint(list[0].PID))
}

// checkWindows checks the PID ranges of all user processes and the number of sleepers, and returns the sleepers.
func checkWindows(c *harness.Cluster, sleepers int) (list []api.Process) {
	c.T.Helper()
	seen := map[id.PID]id.Node{}
	for _, p := range processes(c, 1) {
		own := p.PID == 1 || len(p.Args) > 1 && p.Comm == "ssi" && slices.Contains([]string{"mount", "spawn", "rexecd", "node", "iod"}, p.Args[1])
		if own {
			continue
		}
		if low := id.PID(p.Node) << 15; p.PID < low || p.PID >= low+1<<15 {
			c.T.Errorf("process %d (%v) of node %d is not in the window of its node", p.PID, p.Args, p.Node)
		}
		if other, double := seen[p.PID]; double {
			c.T.Errorf("process %d is on nodes %d and %d", p.PID, other, p.Node)
		}
		seen[p.PID] = p.Node
		if p.Comm == "sleep" {
			list = append(list, p)
		}
	}
	if len(list) != sleepers {
		c.T.Errorf("%d sleepers, want %d", len(list), sleepers)
	}
	return list
}

// TestPIDsAfterCrash: a restarted node stays within its PID range.
func TestPIDsAfterCrash(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2)
	testkit.Must(c.T, c.Crash(c.Context(), 2))
	testkit.Must(c.T, c.StartNode(context.Background(), 2))
	c.WaitServing([]id.Node{2, 1}) // until node 2 has rejoined, node 1 may report its state from before the crash
	c.Must(1, "onnode", "2", "sh", "-c", "setsid sleep 777 </dev/null >/dev/null 2>&1 & true")
	c.WaitProcesses(2, "sleep 777", 1)
	checkWindows(c, 1)
}
