package node

import (
	"context"
	"fmt"
	"time"

	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/errno"
)

const (
	// adoptTime is how long `cluster init` and `cluster join` wait for the daemon to serve as the
	// node that they made. A daemon that is a node already looks every identityCheck whether it
	// still is that one.
	adoptTime = 10 * time.Second
	adoptPoll = 20 * time.Millisecond
)

// awaitAdoption waits until the daemon of this machine serves as the node now, which the files
// made of what was before, the zero Identity if no node. It returns why the daemon does not, or ""
// also if no daemon runs, or one whose files are others.
func awaitAdoption(ctx context.Context, dial func(context.Context) (*api.Client, error), before,
	now cluster.Identity) (pending string) {
	ctx, cancel := context.WithTimeoutCause(ctx, adoptTime, fmt.Errorf("no answer within %v", adoptTime))
	defer cancel()
	tick := time.NewTicker(adoptPoll)
	defer tick.Stop()
	for {
		c, err := dial(ctx)
		if err != nil && errno.KindOf(err) == errno.Unavailable && ctx.Err() == nil {
			return ""
		}
		var s api.ClusterStatus
		if err == nil {
			err = c.Call(ctx, api.MethodClusterStatus, api.StatusParams{}, &s)
			_ = c.Close() // it has answered, or never will
		}
		switch is := (cluster.Identity{ID: s.ID, Node: s.Self}); {
		case err != nil:
			if ctx.Err() == nil || pending == "" {
				pending = err.Error()
			}
		case is.ID == now.ID && is.Node == now.Node:
			if s.Serving {
				return ""
			}
			pending = s.Cause
		case is.ID == before.ID && is.Node == before.Node:
			pending = fmt.Sprintf("it is still node %d of cluster %s", s.Self, s.Name)
		default:
			return ""
		}
		select {
		case <-ctx.Done():
			return pending
		case <-tick.C:
		}
	}
}
