package cluster_test

import (
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestOneNode: one node alone is a cluster.
func TestOneNode(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 1)
	c.Must(1, "clreg", "put", "/a", "1")
	if got := c.Must(1, "onnode", "1", "echo", "hello"); got != "hello\n" {
		t.Errorf("onnode 1 said %q", got)
	}
	testkit.Must(c.T, c.Crash(c.Context(), 1))
	testkit.Must(c.T, c.StartNode(c.Context(), 1))
	c.WaitState(1, 1, api.Up)
	c.WaitStatus(1, "serving", func(s *api.ClusterStatus) bool { return s.Serving })
	if got := c.Must(1, "clreg", "get", "/a"); got != "1\n" {
		t.Errorf("after a power cut /a is %q", got)
	}
}

// TestTwoNodesCannotDecide: when one of two nodes dies, the other advises the operator and never becomes leader by
// itself. The cluster recovers when the dead node returns.
func TestTwoNodesCannotDecide(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2)
	testkit.Must(c.T, c.Crash(c.Context(), 1))
	s := c.WaitStatus(2, "advice", func(s *api.ClusterStatus) bool { return !s.Serving && s.Advice != "" })
	for _, want := range []string{"no quorum", "node 1", "ssi cluster force", "ssi cluster witness"} {
		if !strings.Contains(s.Advice, want) {
			t.Errorf("the advice lacks %q: %s", want, s.Advice)
		}
	}
	c.MustFail(2, 1, []string{"no quorum", "cluster force"}, "clreg", "put", "/x", "y")
	for _, tr := range c.History(2) {
		if tr.Term != 0 && tr.Node == 2 {
			t.Errorf("node 2 took init: %+v", tr)
		}
	}
	testkit.Must(c.T, c.StartNode(c.Context(), 1))
	c.WaitStatus(2, "serving again", func(s *api.ClusterStatus) bool { return s.Serving && s.InitNode != 0 })
	c.Must(2, "clreg", "put", "/x", "y")
}

// TestForce: the operator declares the other node off, and the survivor continues alone. The other node later rejoins
// with empty state.
func TestForce(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2)
	c.Must(1, "clreg", "put", "/kept", "yes")
	c.MustFail(2, 1, []string{"has a quorum"}, "cluster", "force", "--yes")
	testkit.Must(c.T, c.Crash(c.Context(), 1))
	c.WaitStatus(2, "fenced", func(s *api.ClusterStatus) bool { return !s.Serving && !s.Quorum })
	c.Must(2, "cluster", "force", "--yes")
	c.WaitStatus(2, "init here", func(s *api.ClusterStatus) bool { return s.Serving && s.InitNode == 2 })
	if got := c.Must(2, "clreg", "get", "/kept"); got != "yes\n" {
		t.Errorf("after force /kept is %q", got)
	}
	c.Must(2, "clreg", "put", "/forced", "yes")
	testkit.Must(c.T, c.StartNode(c.Context(), 1))
	c.WaitState(2, 1, api.Up)
	c.WaitStatus(1, "init at node 2", func(s *api.ClusterStatus) bool { return s.Serving && s.InitNode == 2 })
	if got := c.Must(1, "clreg", "get", "/forced"); got != "yes\n" {
		t.Errorf("node 1 came back and reads %q", got)
	}
	harness.CheckHistories(c, 1, 2)
}

// TestMovedNode: one of two nodes crashes and gets a new address. The nodes reconnect, even if the survivor was forced
// to continue alone.
func TestMovedNode(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2)
	for _, force := range []bool{false, true} {
		port := map[bool]string{false: "1986", true: "1987"}[force]
		c.Must(2, "sh", "-c", `sed -i '/^listen/d; s/^addr.*/listen = ":`+port+`"\naddr = "10.85.0.2:`+port+`"/' /etc/ssi/ssi.toml`)
		testkit.Must(c.T, c.Crash(c.Context(), 2))
		c.WaitStatus(1, "fenced", func(s *api.ClusterStatus) bool { return !s.Serving && !s.Quorum })
		if force {
			c.Must(1, "cluster", "force", "--yes")
			c.WaitStatus(1, "serving alone", func(s *api.ClusterStatus) bool { return s.Serving })
		}
		testkit.Must(c.T, c.StartNode(c.Context(), 2))
		for _, n := range []id.Node{1, 2} {
			c.WaitStatus(n, "both at their addresses", func(s *api.ClusterStatus) bool {
				moved, _ := s.Find(2)
				return s.Serving && moved.State == api.Up && moved.Addr == "10.85.0.2:"+port
			})
		}
		if got := c.Must(1, "onnode", "2", "uname", "-n"); got != "node2\n" {
			t.Errorf("onnode to the node that moved: %q", got)
		}
	}
}
