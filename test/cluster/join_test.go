package cluster_test

import (
	"strings"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestTokens tries what a stranger may try: a token that was made up, used
// before, is too old, or is of another cluster. Each is refused with the reason in
// the log of the node that was asked.
func TestTokens(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("lan"))
	if out, status := c.TryJoin(2, "ssi1-nonsense"); status == 0 || !strings.Contains(out, "token") {
		t.Errorf("a made-up token: status %d, %q", status, out)
	}

	token := c.JoinToken(api.TokenParams{})
	out, status := c.TryJoin(2, token)
	if status != 0 || !strings.Contains(out, "node 3") {
		t.Fatalf("a good token: status %d, %q", status, out)
	}
	if out, status := c.TryJoin(2, token); status != 1 || !strings.Contains(out, "refused") || strings.Contains(out, token) {
		t.Errorf("a used token: status %d, %q", status, out)
	}
	c.WaitLog(1, "already used")

	short, err := harness.Call[api.TokenReply](c.Context(), c, 1, api.MethodClusterToken, api.TokenParams{TTL: time.Second})
	testkit.Must(c.T, err)
	timer := time.NewTimer(time.Until(short.Expires.Add(time.Second)))
	defer timer.Stop()
	<-timer.C // the token must expire in real time
	if out, status := c.TryJoin(2, short.Token); status != 1 {
		t.Errorf("an expired token: status %d, %q", status, out)
	}
	c.WaitLog(1, "expired")

	other := harness.Start(t, 1, harness.WithName("other"))
	foreign := other.JoinToken(api.TokenParams{})
	// Here it is the joiner that refuses: the cluster it reached is not the one
	// that its token pins.
	if out, status := c.TryJoin(2, foreign); status != 1 || !strings.Contains(out, "does not belong to the token's cluster") {
		t.Errorf("a token of another cluster: status %d, %q", status, out)
	}
	c.WaitLog(1, "refuses this node")
}

// TestAddAndRevoke adds a node by a token and takes its certificate away again:
// it goes down at once and cannot come back.
func TestAddAndRevoke(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3)
	n, err := c.Add(c.Context())
	testkit.Must(c.T, err)
	c.WaitState(1, n, api.Up)
	c.Must(1, "onnode", n.String(), "true")
	c.Must(1, "cluster", "revoke", n.String())
	c.WaitStatus(1, "the revoked node is forgotten", func(s *api.ClusterStatus) bool {
		_, known := s.Find(n)
		return !known
	})
	c.WaitLog(1, "revoked")
	c.MustFail(1, 255, []string{"node " + n.String()}, "onnode", n.String(), "true")
	for _, tr := range c.History(1) {
		if tr.Node == n && tr.To == api.KCleanup && !strings.Contains(tr.Cause, "revoked") {
			t.Errorf("the history says %q", tr.Cause)
		}
	}
	c.MustFail(1, 1, []string{"no node 77"}, "cluster", "revoke", "77")
}
