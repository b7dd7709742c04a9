package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"ssi/cluster/member"
	"ssi/internal/id"
)

// TestDeparted: each other life that ended is found once, and why it did.
func TestDeparted(t *testing.T) {
	node := func(n id.Node, inc id.Incarnation, s member.State, cause string) member.Node {
		return member.Node{Node: n, Incarnation: inc, State: s, Cause: cause}
	}
	c := &Cluster{self: 1}
	before := &member.View{Nodes: []member.Node{
		node(1, 1, member.Up, ""), node(2, 1, member.Up, ""), node(3, 1, member.Shutdown, ""), node(4, 1, member.Up, ""),
		node(5, 1, member.Up, ""), node(6, 1, member.UCleanup, "old"),
	}}
	after := &member.View{Nodes: []member.Node{
		node(1, 1, member.KCleanup, "self"), node(2, 1, member.GoingDown, "goes"), node(3, 1, member.Down, "silent"),
		node(4, 2, member.ComingUp, "joined"), node(6, 1, member.Down, "old"), node(7, 1, member.Up, "new"),
	}}
	var got []string
	for _, d := range c.departed(before, after) {
		got = append(got, fmt.Sprintf("%d.%d: %s", d.node, d.inc, d.cause))
	}
	if want := []string{"3.1: silent", "4.1: it restarted", "5.1: it was removed from the cluster"}; !slices.Equal(got, want) {
		t.Errorf("found %q, want %q", got, want)
	}
	if again := c.departed(after, after); len(again) > 0 {
		t.Errorf("found again %v", again)
	}
}

// TestCleanUpAwaited: a dead node stays in KCLEANUP until every other one has cleaned up after it.
func TestCleanUpAwaited(t *testing.T) {
	t.Parallel()
	states := make(chan member.State, 3)
	all := clusterOf(t, 3, func(m *machine) {
		m.change = func(c *Config) {
			ident, err := ReadIdentity(c.Dir)
			if err != nil {
				t.Error(err)
			}
			tries := 0
			c.OnGone = func(_ context.Context, n id.Node, _ string) error {
				if ident.Node != 2 {
					return nil
				}
				states <- m.c.Members().Load().Get(n).State
				if tries++; tries < 3 {
					return errors.New("not yet")
				}
				return nil
			}
		}
	})
	all[2].crash()
	all[0].sees(3, member.Down)
	for range 3 {
		if s := <-states; s != member.KCleanup {
			t.Errorf("while a node cleaned up, the dead one was %v", s)
		}
	}
}
