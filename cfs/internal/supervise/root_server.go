package supervise

import (
	"context"
	"slices"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/internal/id"
)

// soleRootServer returns the node that serves the CFS root, or 0 if there is none or another node may take over.
func (l *Leases) soleRootServer() id.Node {
	root, err := catalog.ReadRoot(l.cluster.Registry().Stale())
	if err != nil || !root.CFS {
		return 0
	}
	if !root.OnStorage() {
		return root.Node
	}
	if servers := catalog.RootTable(root.Storage).Servers; len(servers) == 1 {
		return servers[0]
	}
	return 0
}

// willExpel reports whether this node is the root's only server and n is an unresponsive client. This node must then
// come UP even if it cannot reach a disk of n, because it expels nobody while it is COMINGUP.
func (l *Leases) willExpel(ctx context.Context, n id.Node) bool {
	if l.soleRootServer() != l.cluster.Self() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, HangTimeout)
	defer cancel()
	troubles, err := l.daemon.Troubles(ctx)
	return err == nil && slices.ContainsFunc(troubles.Unresponsive, func(s cfsd.Session) bool { return s.Node == n })
}
