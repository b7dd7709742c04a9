package cluster_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// everywhere does something with each node at the same time.
func everywhere(nodes []id.Node, do func(id.Node)) {
	var wg sync.WaitGroup
	for _, n := range nodes {
		wg.Go(func() { do(n) })
	}
	wg.Wait()
}

// TestSitePowerCut cuts the power of all nodes at once and restores it: the
// cluster comes back by itself with all it had acknowledged.
func TestSitePowerCut(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 5)
	nodes := harness.FirstNodes(5)
	rounds := 2
	if testing.Short() {
		rounds = 1
	}
	for round := range rounds {
		for _, n := range nodes {
			c.Must(n, "clreg", "put", fmt.Sprintf("/site/%d/%s", round, n), fmt.Sprintf("round %d", round))
		}
		everywhere(nodes, func(n id.Node) {
			if err := c.Crash(c.Context(), n); err != nil {
				t.Error(err)
			}
		})
		everywhere(nodes, func(n id.Node) {
			if err := c.StartNode(c.Context(), n); err != nil {
				t.Error(err)
			}
		})
		c.WaitServing(nodes)
		for _, n := range nodes {
			for past := range round + 1 {
				for _, by := range nodes {
					if got, want := c.Must(n, "clreg", "get", fmt.Sprintf("/site/%d/%s", past, by)), fmt.Sprintf("round %d\n", past); got != want {
						t.Fatalf("after the power cut node %d reads %q, want %q", n, got, want)
					}
				}
			}
		}
		if got := c.Must(1, "onall", "--no-prefix", "clusternode_num"); strings.Count(got, "\n") != 5 {
			t.Errorf("onall after the power cut: %q", got)
		}
	}
	harness.CheckHistories(c, nodes...)
}

// TestKillAllNodeRoles kills all node daemons at once, as a common bug would. They restart, nothing is lost, and no
// node is declared dead unless its lease expired.
func TestKillAllNodeRoles(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	nodes := harness.FirstNodes(3)
	for round := range 3 {
		c.Must(1, "clreg", "put", "/all", fmt.Sprint(round))
		everywhere(nodes, func(n id.Node) { c.Must(n, "pkill", "-9", "-xf", "ssi node") })
		c.WaitServing(nodes)
		for _, n := range nodes {
			if got := c.Must(n, "clreg", "get", "/all"); got != fmt.Sprintf("%d\n", round) {
				t.Errorf("round %d: node %d reads %q", round, n, got)
			}
			c.Must(n, "onnode", (n%3 + 1).String(), "true")
		}
	}
	harness.CheckHistories(c, nodes...)
}

// TestVoterReplaced: five of six nodes vote. A voter that stays down is replaced, and returns as a non-voter.
func TestVoterReplaced(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 6)
	var away, watcher id.Node
	s := c.WaitStatus(1, "five voters", func(s *api.ClusterStatus) bool { return harness.CountVoters(s) == 5 })
	for _, n := range s.Nodes {
		switch {
		case n.Role == api.RoleVoter && n.Node != s.InitNode:
			away = n.Node
		case n.Node == s.InitNode:
			watcher = n.Node
		}
	}
	c.Must(watcher, "clreg", "put", "/voters", "five")
	testkit.Must(c.T, c.Crash(c.Context(), away))
	votes := func(s *api.ClusterStatus, n id.Node) bool {
		info, _ := s.Find(n)
		return info.Role == api.RoleVoter
	}
	s = c.WaitStatus(watcher, "another voter in its place", func(s *api.ClusterStatus) bool { return harness.CountVoters(s) == 5 && !votes(s, away) })
	testkit.Must(c.T, c.StartNode(c.Context(), away))
	c.WaitServing(harness.FirstNodes(6))
	// The new voters keep the quorum without the replaced node, even if the first leader also fails.
	for _, n := range s.Nodes {
		if votes(s, n.Node) && n.Node != watcher {
			testkit.Must(c.T, c.Crash(c.Context(), watcher))
			c.WaitState(n.Node, watcher, api.Down)
			if got := c.Must(n.Node, "clreg", "get", "/voters"); got != "five\n" {
				t.Errorf("a new voter reads %q", got)
			}
			harness.CheckHistories(c, n.Node, away)
			return
		}
	}
	t.Error("no other voter")
}

// TestEmptyDisk: a voter, once the leader and once a follower, loses its disk and restarts under its number. The
// others restore its state.
func TestEmptyDisk(t *testing.T) {
	t.Parallel()
	for _, n := range []id.Node{1, 3} {
		t.Run(n.String(), func(t *testing.T) {
			c := harness.Start(t, 3)
			c.Must(2, "clreg", "put", "/disk", "before")
			// PID 1 would restart a killed daemon. So stop it, remove the log, and cut the power before it notices.
			c.Must(n, "sh", "-c", "pkill -STOP -xf 'ssi node'; rm -rf /var/lib/ssi/raft")
			testkit.Must(c.T, c.Crash(c.Context(), n))
			c.WaitState(2, n, api.Down)
			c.Must(2, "clreg", "put", "/disk", "while away")
			testkit.Must(c.T, c.StartNode(c.Context(), n))
			c.WaitServing(harness.FirstNodes(3))
			if got := c.Must(n, "clreg", "get", "/disk"); got != "while away\n" {
				t.Errorf("node %d has an empty disk and reads %q", n, got)
			}
			c.Must(n, "clreg", "put", "/disk", "after")
			if got := c.Must(2, "clreg", "get", "/disk"); got != "after\n" {
				t.Errorf("node 2 reads %q", got)
			}
			harness.CheckHistories(c, 1, 2, 3)
		})
	}
}
