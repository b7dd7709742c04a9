package cluster

import (
	"testing"

	"ssi/cluster/member"
)

// Nobody asks for the leadership on behalf of a node that is a member, unknown or really dead.
func TestReadmitLeavesLeaderAlone(t *testing.T) {
	t.Parallel()
	all := clusterOf(t, 3)
	m := all[1]
	if m.c.couldReadmit(m.ctx(), 3) || m.c.couldReadmit(m.ctx(), 9) {
		t.Error("it would readmit a member or an unknown node")
	}
	all[2].crash()
	m.sees(3, member.Down)
	if m.c.couldReadmit(m.ctx(), 3) {
		t.Error("it would readmit a node that is switched off")
	}
	all[0].crash()
	if m.c.reachesQuorum(m.ctx()) {
		t.Error("it reaches a quorum alone")
	}
}
