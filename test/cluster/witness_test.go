package cluster_test

import (
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestWitness: two nodes and a witness survive the death of either node, and never have two leaders.
func TestWitness(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3)
	w := c.BecomeWitness(3)
	c.OpenHealthViews(1).Wait(c, "^$")
	if got := c.Must(1, "onall", "uname", "-n"); strings.Contains(got, "node3") || strings.Count(got, "\n") != 2 {
		t.Errorf("onall with a witness ran on %q", got)
	}
	c.MustFail(1, 255, []string{"node " + w.String()}, "onnode", w.String(), "true")
	for n := id.Node(1); n <= 2; n++ {
		other := 3 - n
		c.Must(n, "clreg", "put", "/before", n.String())
		testkit.Must(c.T, c.Crash(c.Context(), n))
		s := c.WaitState(other, n, api.Down)
		if s.InitNode != other {
			t.Errorf("node %d is dead and node %d holds init, not node %d", n, s.InitNode, other)
		}
		if got := c.Must(other, "clreg", "get", "/before"); got != n.String()+"\n" {
			t.Errorf("node %d survived and reads %q", other, got)
		}
		c.Must(other, "clreg", "put", "/while", n.String())
		testkit.Must(c.T, c.StartNode(c.Context(), n))
		c.WaitState(other, n, api.Up)
		c.WaitStatus(n, "serving", func(s *api.ClusterStatus) bool { return s.Serving })
		if got := c.Must(n, "clreg", "get", "/while"); got != n.String()+"\n" {
			t.Errorf("node %d came back and reads %q", n, got)
		}
	}
	// Cut from each other, both see the witness: one of them stays, the other
	// fences itself.
	testkit.Must(c.T, c.Cut(c.Context(), 1, 2, false))
	c.WaitStatus(1, "one of two", func(s *api.ClusterStatus) bool {
		other, err := harness.Call[api.ClusterStatus](c.Context(), c, 2, api.MethodClusterStatus, api.StatusParams{})
		return err == nil && s.Serving != other.Serving
	})
	testkit.Must(c.T, c.Heal(c.Context(), 0, 0))
	for n := id.Node(1); n <= 2; n++ {
		c.WaitStatus(n, "serving after the cut", func(s *api.ClusterStatus) bool { return s.Serving })
	}
	for _, tr := range c.History(1) {
		if tr.Term != 0 && tr.Node == w {
			t.Errorf("the witness took init: %+v", tr)
		}
	}
	harness.CheckHistories(c, 1, 2)
}
