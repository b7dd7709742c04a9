package harness

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
)

// Call calls a method on the local socket of node n.
func Call[R any](ctx context.Context, c *Cluster, n id.Node, method string, params any) (R, error) {
	var r R
	client, err := c.Dial(ctx, n)
	if err != nil {
		return r, err
	}
	defer func() { _ = client.Close() }()
	err = client.Call(ctx, method, params, &r)
	return r, err
}

// WaitStatus waits until the cluster status on node n satisfies ok, and returns that status.
func (c *Cluster) WaitStatus(n id.Node, what string, ok func(*api.ClusterStatus) bool) *api.ClusterStatus {
	c.T.Helper()
	var last api.ClusterStatus
	var lastErr error
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	ctx := c.Context()
	for {
		s, err := Call[api.ClusterStatus](ctx, c, n, api.MethodClusterStatus, api.StatusParams{})
		if err == nil {
			if ok(&s) {
				return &s
			}
			last = s
		} else if ctx.Err() == nil {
			lastErr = err
		}
		select {
		case <-ctx.Done():
			b, _ := json.MarshalIndent(last, "", " ")
			c.T.Fatalf("node %d waited in vain for: %s\nlast error: %v\nlast status: %s", n, what, lastErr, b)
		case <-tick.C:
		}
	}
}

// WaitSettled waits until n nodes are UP and enough of them are voters.
func (c *Cluster) WaitSettled(n int) {
	c.T.Helper()
	c.waitSettledOn(1, n)
}

// waitSettledOn is like WaitSettled, but asks the given node and returns its status.
func (c *Cluster) waitSettledOn(on id.Node, n int) *api.ClusterStatus {
	c.T.Helper()
	voters := map[int]int{1: 1, 2: 2}[n]
	if voters == 0 {
		voters = 3
	}
	return c.WaitStatus(on, fmt.Sprintf("%d nodes UP and %d voters", n, voters), func(s *api.ClusterStatus) bool {
		up, vote := 0, 0
		for _, node := range s.Nodes {
			if node.State == api.Up {
				up++
			}
			if node.Role == api.RoleVoter {
				vote++
			}
		}
		return up == n && vote >= voters
	})
}

// WaitState waits until node n sees another node in the given state.
func (c *Cluster) WaitState(n, of id.Node, want api.State) *api.ClusterStatus {
	c.T.Helper()
	return c.WaitStatus(n, fmt.Sprintf("node %d %s", of, want), func(s *api.ClusterStatus) bool {
		info, ok := s.Find(of)
		return ok && info.State == want
	})
}

// WaitServing waits until the nodes are serving, see each other UP and have a leader.
func (c *Cluster) WaitServing(nodes []id.Node) {
	c.T.Helper()
	for _, n := range nodes {
		c.WaitStatus(n, fmt.Sprintf("nodes %v UP and serving", nodes), func(s *api.ClusterStatus) bool {
			for _, other := range nodes {
				if info, _ := s.Find(other); info.State != api.Up {
					return false
				}
			}
			return s.Serving && s.InitNode != 0
		})
	}
}

// WaitOff waits until node n is powered off.
func (c *Cluster) WaitOff(n id.Node) {
	c.T.Helper()
	testkit.Eventually(c.T, "machine "+n.String()+" off", func() bool {
		s, err := c.Status(c.Context())
		testkit.Must(c.T, err)
		for _, node := range s.Nodes {
			if node.Node == n {
				return node.State == lab.Off
			}
		}
		return false
	})
}

// WaitLog waits until one console line of node n contains all the strings. The node daemon need not be running.
func (c *Cluster) WaitLog(n id.Node, says ...string) {
	c.T.Helper()
	testkit.Eventually(c.T, fmt.Sprintf("node %d logs %q", n, says), func() bool {
		var b strings.Builder
		if err := c.Logs(context.Background(), n, false, &b); err != nil {
			return false
		}
		for line := range strings.Lines(b.String()) {
			found := true
			for _, s := range says {
				found = found && strings.Contains(line, s)
			}
			if found {
				return true
			}
		}
		return false
	})
}

// History returns the membership transitions known to node n.
func (c *Cluster) History(n id.Node) []api.Transition {
	c.T.Helper()
	r, err := Call[api.HistoryReply](c.Context(), c, n, api.MethodClusterHistory, api.HistoryParams{})
	testkit.Must(c.T, err)
	return r.Transitions
}

// CheckHistories checks that each node's history is a prefix of the longest, that epochs have no gaps, and that each
// term has at most one leader.
func CheckHistories(c *Cluster, nodes ...id.Node) {
	c.T.Helper()
	var longest []api.Transition
	all := map[id.Node][]api.Transition{}
	for _, n := range nodes {
		all[n] = c.History(n)
		if len(all[n]) > len(longest) {
			longest = all[n]
		}
	}
	for n, h := range all {
		for i, tr := range h {
			if want := longest[i]; tr.Epoch != want.Epoch || tr.Node != want.Node || tr.To != want.To ||
				tr.Term != want.Term || !tr.Time.Equal(want.Time) {
				c.T.Errorf("node %d: transition %+v, others have %+v", n, tr, want)
				break
			}
		}
	}
	var terms []uint64
	for i, tr := range longest {
		if tr.Epoch != id.Epoch(i+1) {
			c.T.Fatalf("transition %d stands at place %d", tr.Epoch, i+1)
		}
		if tr.Term != 0 {
			terms = append(terms, tr.Term)
		}
	}
	if !slices.IsSorted(terms) || len(slices.Compact(slices.Clone(terms))) != len(terms) {
		c.T.Errorf("init was taken in terms %v: each at most once, ascending", terms)
	}
}

// JoinToken creates a join token on node 1.
func (c *Cluster) JoinToken(p api.TokenParams) string {
	c.T.Helper()
	r, err := Call[api.TokenReply](c.Context(), c, 1, api.MethodClusterToken, p)
	testkit.Must(c.T, err)
	return r.Token
}

// TryJoin tries to join with a token from the address of node n, with empty state and configuration. It returns the
// output and exit status.
func (c *Cluster) TryJoin(n id.Node, token string) (string, int) {
	c.T.Helper()
	return c.Try(n, "unshare", "-m", "sh", "-c", `mount -t tmpfs none /var/lib/ssi && mount -t tmpfs none /etc/ssi &&
		printf '%s\n' "$0" | SSI_SOCKET=/nowhere cluster join --addr 10.85.0.`+n.String()+`:1985 10.85.0.1`, token)
}

// BecomeWitness shuts down and revokes node n, restarts its machine as a witness, and returns the witness's number.
func (c *Cluster) BecomeWitness(n id.Node) id.Node {
	c.T.Helper()
	c.Must(1, "clusternode_shutdown", "-h", "-N", n.String(), "now")
	c.WaitOff(n)
	c.Must(1, "cluster", "revoke", n.String())
	c.WaitStatus(1, "two voters", func(s *api.ClusterStatus) bool { return CountVoters(s) == 2 })
	testkit.Must(c.T, c.StartNode(c.Context(), n))
	c.Must(n, "sh", "-c", "mv /var/lib/ssi /var/lib/ssi.old; pkill -9 -xf 'ssi node'; true")
	testkit.Eventually(c.T, "no cluster", func() bool {
		out, _ := c.Try(n, "cluster")
		return strings.Contains(out, "not a node of a cluster yet")
	})
	out := c.Must(n, "sh", "-c", `printf '%s\n' "$0" | cluster witness 10.85.0.1`,
		c.JoinToken(api.TokenParams{Witness: true}))
	if !strings.Contains(out, "is a witness of cluster") {
		c.T.Errorf("cluster witness said %q", out)
	}
	s := c.WaitStatus(1, "a witness that votes",
		func(s *api.ClusterStatus) bool { return CountVoters(s) == 2 && votingWitness(s) != 0 })
	return votingWitness(s)
}

// CountVoters returns the number of voters, excluding the witness.
func CountVoters(s *api.ClusterStatus) int {
	count := 0
	for _, n := range s.Nodes {
		if n.Role == api.RoleVoter {
			count++
		}
	}
	return count
}

// votingWitness returns the number of the witness if it votes, and 0 otherwise.
func votingWitness(s *api.ClusterStatus) id.Node {
	for _, n := range s.Nodes {
		if n.Role == api.RoleWitness && n.State == api.Up && n.Phase == "" {
			return n.Node
		}
	}
	return 0
}
