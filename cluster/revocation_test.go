package cluster

import (
	"strings"
	"testing"
	"time"

	"ssi/cluster/core"
	"ssi/cluster/member"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

// TestRevokedReturns: a node that is revoked while it is down disappears, hears what
// happened when it starts, and comes back as that says, under a name it is given.
func TestRevokedReturns(t *testing.T) {
	t.Parallel()
	all := clusterOf(t, 3)
	all[2].crash()
	all[0].sees(3, member.Down)
	testkit.Must(t, all[0].c.Revoke(all[0].ctx(), 3, ""))
	all[0].sees(3, member.NeverUp)

	m := all[2]
	m.start()
	s := await(t, "the reason", m.c.Status(), func(s core.Status) bool { return strings.Contains(s.Problem, "revoked") })
	if !strings.Contains(s.Problem, "ssi cluster token --node 3") || !strings.Contains(s.Problem, "ssi cluster join --force") || strings.Contains(s.Problem, "cluster force") {
		t.Errorf("the advice is %q", s.Problem)
	}
	if _, _, err := m.c.Force(m.ctx(), "test"); !errno.Is(err, errno.Invalid) || !strings.Contains(err.Error(), "is running without this node") {
		t.Errorf("force of a node that was revoked: %v", err)
	}

	join := JoinRequest{Dir: m.dir, Token: "ssi1-bad", Addrs: []string{all[0].addr}, Name: "db9", Named: true, Addr: m.addr, Force: true}
	if _, err := JoinAs(m.ctx(), join); err == nil || m.c.Replaced() {
		t.Errorf("with a bad token: %v; what the node had must stay", err)
	}
	join.Token, join.Force = all[0].token(3, time.Hour), false
	if _, err := JoinAs(m.ctx(), join); !errno.Is(err, errno.Exists) || !strings.Contains(err.Error(), "--force") {
		t.Errorf("without force: %v", err)
	}
	join.Force = true
	ident, err := JoinAs(m.ctx(), join)
	if err != nil || ident.Node != 3 || !m.c.Replaced() {
		t.Fatalf("joined as %+v, %v", ident, err)
	}
	m.halt()
	name := ident.NameOf("")
	m.change = func(c *Config) { c.Info.Name = name }
	m.start()
	if got := all[0].sees(3, member.Up).Named("db9").Node; got != 3 {
		t.Errorf("db9 is node %d", got)
	}
}

// TestJoinNamed: a name that an operator chooses for a joiner is given once, and
// asking for one that is taken costs no token.
func TestJoinNamed(t *testing.T) {
	t.Parallel()
	kept := func(m *machine) {
		m.change = func(c *Config) {
			c.Info.Name = "web"
			c.Reserved = func(name string) id.Node {
				if name == "kept" {
					return 9
				}
				return 0
			}
		}
	}
	first, tokens := found(t, "lan", 3, kept)
	first.founded()
	join := func(token, name string) error {
		m := newMachine(t)
		_, err := JoinAs(m.ctx(), JoinRequest{Dir: m.dir, Token: token, Addrs: []string{first.addr}, Name: name, Named: true, Addr: m.addr})
		return err
	}
	for name, owner := range map[string]string{"Web": "node 1 is named Web", "kept": "node 9 is named kept"} {
		if err := join(tokens[0], name); !errno.Is(err, errno.Exists) || !strings.Contains(err.Error(), owner) {
			t.Errorf("join as %s: %v", name, err)
		}
	}
	// Two at once: one gets the name, though it has not started yet.
	errs := make(chan error, 2)
	for _, token := range tokens[:2] {
		go func() { errs <- join(token, "db") }()
	}
	one, two := <-errs, <-errs
	if one == nil {
		one, two = two, one
	}
	if !errno.Is(one, errno.Exists) || two != nil {
		t.Errorf("two joined as db: %v; %v", one, two)
	}
}

// TestNameOf: what the operator said last is the name.
func TestNameOf(t *testing.T) {
	joined := Identity{NodeName: "db9", Configured: "web"}
	for configured, want := range map[string]string{"web": "db9", "db": "db", "": ""} {
		if got := joined.NameOf(configured); got != want {
			t.Errorf("configured as %q: %q, want %q", configured, got, want)
		}
	}
	if got := (Identity{}).NameOf("web"); got != "web" {
		t.Errorf("joined without a name: %q", got)
	}
}
