package monitor

import (
	"context"
	"encoding/json"
	"sync"
	"time"

	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/id"
)

// Calls between nodes, by ics.JSON.
const (
	MethodCard    = "ssi.monitor.Card"    // CardParams → Card
	MethodHistory = "ssi.monitor.History" // nothing → History
	MethodCheckup = "ssi.monitor.Checkup" // nothing → Checkup
	methodMigrate = "ssi.monitor.Migrate" // api.MigrateProcess → api.Migration
	methodPing    = "ssi.monitor.Ping"    // nothing → nothing
)

const askTime = 3 * time.Second

// Peers asks nodes, this one too.
type Peers struct{ Transport *ics.Transport }

// Answer is what one of them says, or why it does not.
type Answer[R any] struct {
	Node  id.Node
	Reply R
	Err   error
	Time  time.Time // of its arrival
}

// Raw is an answer that is only passed on.
type Raw = Answer[json.RawMessage]

// Cards is the Card of each node.
func (p Peers) Cards(ctx context.Context, nodes []id.Node, params CardParams) []Raw {
	return askAll[json.RawMessage](ctx, p, nodes, MethodCard, params)
}

// Histories is the History of each.
func (p Peers) Histories(ctx context.Context, nodes []id.Node) []Raw {
	return askAll[json.RawMessage](ctx, p, nodes, MethodHistory, nil)
}

// Migrate has the node that runs a process move it, as root.
func (p Peers) Migrate(ctx context.Context, from id.Node, move api.MigrateProcess) (api.Migration, error) {
	return ics.CallJSON[api.Migration](ctx, p.Transport, from, methodMigrate, move)
}

func askAll[R any](ctx context.Context, p Peers, nodes []id.Node, method string, params any) []Answer[R] {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	all := make([]Answer[R], len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			reply, err := ics.CallJSON[R](ctx, p.Transport, n, method, params)
			all[i] = Answer[R]{n, reply, err, time.Now()}
		})
	}
	wg.Wait()
	return all
}

// Working is the nodes that can be asked.
func Working(s *api.ClusterStatus) (nodes []id.Node) {
	for _, n := range s.Nodes {
		if n.Works() || n.Node == s.Self {
			nodes = append(nodes, n.Node)
		}
	}
	return nodes
}
