package node

import (
	"context"

	"ssi/internal/api"
	"ssi/internal/id"
)

// Part is a subsystem of a node. What it has no use for is nil. The parts of a node are told of everything in
// the order in which they were added, but for Fence and Close: the last one comes first there.
type Part struct {
	Name string
	// Run serves until ctx ends, and returns when all has ended that it began. Any error ends the node. What an
	// earlier daemon left in the kernel (mounts, devices, IPVS and nftables rules) is still there: it takes that
	// over, or removes it, first.
	Run func(ctx context.Context) error
	// Serve tells that the node serves now, for the first time or again after a fence. It must be quick.
	Serve func()
	// Fence tells that the node has lost the cluster. What must have ended before another node may take over
	// has ended when it returns. It must be quick.
	Fence func(cause string)
	// Leave tells that the daemon ends, while the node still serves. After an error the node does not leave the
	// cluster: the daemon ends as in a crash.
	Leave func(ctx context.Context) error
	// Gone cleans up after another node, once for each life of it that has ended. That node stays in
	// KCLEANUP, and cannot join again, until this was done everywhere; after an error it is tried again, so
	// Gone may be called again for what it has done.
	Gone func(ctx context.Context, n id.Node, cause string) error
	// Init is the work of whoever holds init. It calls ready when the next part may begin with its own. It
	// must return when ctx ends: before that, no other work of this node as init begins.
	Init func(ctx context.Context, ready func())
	// Status is what `cluster -v` and `ssi status` show of the part, on all nodes; the name is filled in. It
	// must be quick.
	Status func() api.PartInfo
	// Close undoes what making the part began. Run has returned then.
	Close func()
}
