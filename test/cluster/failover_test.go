package cluster_test

import (
	"fmt"
	"slices"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestCrashEach repeatedly cuts the power of each node in turn. The others continue with a leader, no write is lost,
// and the node rejoins under its number.
func TestCrashEach(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3)
	rounds := 6
	if testing.Short() {
		rounds = 2
	}
	for round := range rounds {
		for n := id.Node(1); n <= 3; n++ {
			other := n%3 + 1
			key, value := fmt.Sprintf("/crash/%d/%d", round, n), fmt.Sprintf("before crash %d of node %d", round, n)
			c.Must(n, "clreg", "put", key, value)
			testkit.Must(c.T, c.Crash(c.Context(), n))
			c.WaitState(other, n, api.Down)
			if got := c.Must(other, "clreg", "get", key); got != value+"\n" {
				t.Fatalf("node %d reads %q after the crash of node %d, want %q", other, got, n, value)
			}
			c.Must(other, "clreg", "put", key+"/after", "written without it")
			testkit.Must(c.T, c.StartNode(c.Context(), n))
			c.WaitState(other, n, api.Up)
			c.WaitState(n, n, api.Up)
			if got := c.Must(n, "clreg", "get", key+"/after"); got != "written without it\n" {
				t.Fatalf("node %d came back and reads %q", n, got)
			}
		}
	}
	harness.CheckHistories(c, 1, 2, 3)
}

// TestPartitions isolates each node, in both directions and in each direction alone, and heals the network. Only the
// majority keeps serving.
func TestPartitions(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3)
	for n := id.Node(1); n <= 3; n++ {
		a, b := n%3+1, (n+1)%3+1
		for _, way := range []string{"both ways", "out", "in"} {
			for _, other := range []id.Node{a, b} {
				from, to := n, other
				if way == "in" {
					from, to = to, from
				}
				testkit.Must(c.T, c.Cut(c.Context(), from, to, way != "both ways"))
			}
			c.WaitState(a, n, api.Down)
			c.Must(a, "clreg", "put", "/partition", fmt.Sprintf("%d %s", n, way))
			c.WaitStatus(n, "this node fenced", func(s *api.ClusterStatus) bool { return !s.Serving })
			c.StartJob(n, "all", "onall true || true")
			c.WaitOutput(n, "cat /run/all", "this node is fenced")
			c.StartJob(n, "job", "onnode "+a.String()+" clreg get /partition")
			testkit.Must(c.T, c.Heal(c.Context(), 0, 0))
			c.WaitState(a, n, api.Up)
			c.WaitStatus(n, "serving again", func(s *api.ClusterStatus) bool { return s.Serving })
			c.WaitJob(n, "all")
			c.ExpectEqual("the onnode that waited", c.WaitJob(n, "job"), fmt.Sprintf("%d %s", n, way))
			if got, want := c.Must(n, "clreg", "get", "/partition"), fmt.Sprintf("%d %s\n", n, way); got != want {
				t.Errorf("after the partition node %d reads %q, want %q", n, got, want)
			}
		}
	}
	harness.CheckHistories(c, 1, 2, 3)
}

// TestFencedFirst shows the order of events when a node loses contact: it fences
// itself before the others declare it dead. Both moments are of one clock, that
// of this machine.
func TestFencedFirst(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3)
	events := watch(c, 3)
	testkit.Must(c.T, c.Cut(c.Context(), 3, 1, false))
	testkit.Must(c.T, c.Cut(c.Context(), 3, 2, false))
	c.WaitState(1, 3, api.Down)
	fenced := next(t, events, func(e api.ClusterEvent) bool { return e.Serving != nil && !e.Serving.Serving })
	for _, tr := range slices.Backward(c.History(1)) { // an overloaded host may have caused earlier failures
		if tr.Node == 3 && tr.To == api.KCleanup {
			lead := tr.Time.Sub(fenced.Serving.Time)
			t.Logf("node 3 fenced itself at %s, was declared dead at %s, %v later", fenced.Serving.Time.Format("15:04:05.000000"), tr.Time.Format("15:04:05.000000"), lead)
			if lead <= 0 {
				t.Errorf("node 3 was declared dead %v before it fenced itself", -lead)
			}
			return
		}
	}
	t.Error("node 3 was not declared dead")
}

// TestPausedNodeIsFenced freezes a node until it is declared dead. When resumed, it must fence itself.
func TestPausedNodeIsFenced(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3)
	before := c.History(1)
	testkit.Must(c.T, c.Pause(c.Context(), 2))
	c.WaitState(1, 2, api.Down)
	testkit.Must(c.T, c.Resume(c.Context(), 2))
	c.WaitState(1, 2, api.Up)
	c.WaitStatus(2, "serving again", func(s *api.ClusterStatus) bool { return s.Serving })
	var states []api.State
	for _, tr := range c.History(1)[len(before):] {
		if tr.Node == 2 && tr.Term == 0 {
			states = append(states, tr.To)
		}
	}
	if want := []api.State{api.KCleanup, api.UCleanup, api.Down, api.ComingUp, api.Up}; !slices.Equal(states, want) {
		t.Errorf("node 2 went through %v, want %v", states, want)
	}
}

// TestOwnProgramsSurvive: a node that loses contact freezes the commands of other nodes, and kills them if it was
// declared dead. It keeps those of its local users. The first command after it rejoins succeeds.
func TestOwnProgramsSurvive(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3)
	for n, sleep := range map[id.Node]string{3: "sleep 7001", 1: "onnode 3 sleep 7002"} {
		if got := c.RunLogin(n, "", "sh", "-c", "setsid "+sleep+" </dev/null >/dev/null 2>&1 &"); got.Status != 0 {
			t.Fatalf("%s: %+v", sleep, got)
		}
	}
	c.WaitProcesses(3, "sleep 7001", 1)
	c.WaitProcesses(3, "sleep 7002", 1)
	for _, n := range []id.Node{1, 2} {
		testkit.Must(c.T, c.Cut(c.Context(), 3, n, false))
	}
	c.WaitState(1, 3, api.Down)
	c.WaitFrozen(3, "sleep 7002")
	if got := c.RunLogin(3, "", "echo", "here"); got.Stdout != "here\n" {
		t.Errorf("a new command of its own user: %+v", got)
	}
	testkit.Must(c.T, c.Heal(c.Context(), 0, 0))
	c.WaitState(1, 3, api.Up)
	if got := c.RunLogin(1, "", "onnode", "3", "echo", "first"); got.Stdout != "first\n" {
		t.Errorf("the first command: %+v", got)
	}
	c.WaitProcesses(3, "sleep 7001", 1)
	c.WaitProcesses(3, "sleep 7002", 0)
}
