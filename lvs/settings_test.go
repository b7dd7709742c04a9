package lvs

import (
	"testing"

	"ssi/cluster/member"
)

func TestClaimStands(t *testing.T) {
	c := claim{Node: 2, Incarnation: 7, Epoch: 10}
	for what, v := range map[string]struct {
		member.View
		want bool
	}{
		"it lives":                  {member.View{Epoch: 10, Nodes: []member.Node{{Node: 2, Incarnation: 7, State: member.Up}}}, true},
		"it is leaving":             {member.View{Epoch: 11, Nodes: []member.Node{{Node: 2, Incarnation: 7, State: member.GoingDown}}}, true},
		"the view is from before":   {member.View{Epoch: 9, Nodes: []member.Node{{Node: 2, Incarnation: 6, State: member.Down}}}, true},
		"it is dead":                {member.View{Epoch: 11, Nodes: []member.Node{{Node: 2, Incarnation: 7, State: member.KCleanup}}}, false},
		"its node has another life": {member.View{Epoch: 15, Nodes: []member.Node{{Node: 2, Incarnation: 8, State: member.Up}}}, false},
		"its node was removed":      {member.View{Epoch: 15}, false},
	} {
		if c.stands(&v.View) != v.want {
			t.Errorf("%s: want %v", what, v.want)
		}
	}
}

func TestPermits(t *testing.T) {
	s := settings{from: 1, Directors: []string{"2", "edge", "web"}}
	for _, c := range []struct {
		member.Node
		want bool
	}{
		{member.Node{Node: 2, State: member.Up}, true},
		{member.Node{Node: 3, State: member.Up, Info: member.Info{Name: "edge"}}, true},
		{member.Node{Node: 3, State: member.Up, Info: member.Info{Classes: []string{"db", "web"}}}, true},
		{member.Node{Node: 3, State: member.Up}, false},
		{member.Node{Node: 2, State: member.Shutdown}, false},
		{member.Node{Node: 2, State: member.Up, Info: member.Info{Witness: true}}, false},
	} {
		if s.permits(c.Node) != c.want {
			t.Errorf("%+v", c)
		}
	}
}
