package port

import (
	"context"
	"math"
	"time"

	"ssi/cluster/member"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/lvs/port/portpb"
)

const (
	// weighTime is how often weights follow the loads.
	weighTime = time.Second
	// maxShare is that of the node with the most room. It is small, so that not every tremor changes the table.
	maxShare = 10
)

// weigh sends the loads while this node directs, until ctx ends.
func (s *Service) weigh(ctx context.Context, loads chan<- map[id.Node]int) {
	for retry.Pause(ctx, weighTime) == nil {
		if !s.c.Directs() {
			continue
		}
		select {
		case loads <- s.c.Loads(ctx):
		case <-ctx.Done():
		}
	}
}

// sharesOf has the room of the nodes, up to maxShare: one whose CPUs each have a task has half that of an idle one.
// Those whose load is not known, or nonsense, are left out.
func sharesOf(offers []offer, loads map[id.Node]int) map[id.Node]int {
	rooms, most := map[id.Node]float64{}, 0.0
	for _, o := range offers {
		if load, known := loads[o.Node.Node]; known && load >= 0 {
			room := 1 / (100 + float64(load))
			rooms[o.Node.Node], most = room, max(most, room)
		}
	}
	shares := map[id.Node]int{}
	for n, room := range rooms {
		shares[n] = int(math.Round(maxShare * room / most))
	}
	return shares
}

// weight is that of a listener in the table. No load makes it 0.
func (o offer) weight(l *portpb.Listener, shares map[id.Node]int) int {
	if l.Failing || !o.State.Running() {
		return 0
	}
	return int(min(l.Weight, api.MaxPortWeight)) * max(shares[o.Node.Node], 1)
}

// lastResort reports whether a listener gets new connections only while no other one can. Without any, the director
// would refuse the clients of a server that is moving to another node.
func (o offer) lastResort(l *portpb.Listener) bool { return l.Left || o.State != member.Up }
