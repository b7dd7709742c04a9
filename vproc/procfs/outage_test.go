package procfs

import (
	"context"
	"testing"
	"time"

	"ssi/internal/id"
)

// slowQuorum is a node daemon whose barriers take longer than contactWait.
type slowQuorum struct{ Peers }

func (slowQuorum) Fetch(context.Context, id.Node, *FetchRequest) (*FetchReply, error) {
	return &FetchReply{Errno: uint32(errOutage)}, nil
}

// TestSlowQuorum checks that a slow quorum delays a write for a limited time, and does not delay readers.
func TestSlowQuorum(t *testing.T) {
	tr := &tree{table: newTable(0), peers: slowQuorum{}, ctx: t.Context()}
	tr.table.setCluster(newCluster(1, 2))
	if !tr.delaysWrite(2, time.Time{}) || !tr.delaysWrite(2, time.Now()) {
		t.Error("a write starts during a possible outage")
	}
	if tr.table.suspended(anyNode) {
		t.Error("a write suspends other nodes")
	}
	since := time.Now().Add(-recoveryTime)
	if tr.delaysWrite(2, since) {
		t.Error("a write still waits after recoveryTime")
	}
	tr.table.setCluster(&Cluster{Self: 1, Fenced: true})
	if !tr.delaysWrite(2, since) {
		t.Error("a write starts on a fenced node")
	}
}
