package cfs

import (
	"context"
	"fmt"
	"slices"
	"time"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/supervise"
	"ssi/internal/api"
	"ssi/internal/retry"
)

// pathPoll is how often the clients are polled, and how long one waits before the path to its server is tested.
const pathPoll = 2 * time.Second

// watchPaths makes the clients use small packets while the path to their server drops large ones. Otherwise that
// server would expel this node. It runs until ctx ends.
func (r *Root) watchPaths(ctx context.Context) {
	transport, poller := r.Cluster.Transport(), r.Role.NewPoller()
	defer poller.Close()
	for retry.Pause(ctx, pathPoll) == nil && !supervise.ShuttingDown() {
		narrow := transport.Narrow()
		if changed, err := r.Role.Change(func(p *cfsd.Plan) { p.Narrow = narrow }); err != nil {
			r.Log.Warn("cannot change the packet size of CFS", "op", "cfs", "err", err)
		} else if changed {
			r.supervisor.Wake()
		}
		if !slices.ContainsFunc(r.Role.Plan().Mounts, func(m cfsd.Mount) bool { return m.Node != r.Cluster.Self() }) {
			continue
		}
		ask, cancel := context.WithTimeout(ctx, supervise.HangTimeout)
		mounts, _ := poller.Mounts(ask) // the supervisor reports errors
		cancel()
		for _, m := range mounts {
			if m.Ready && (!m.Connected || m.Waiting >= pathPoll) {
				transport.CheckPath(m.Node)
			}
		}
	}
}

// pathStatus reports the paths that drop large packets.
func (r *Root) pathStatus() api.PartInfo {
	narrow := r.Cluster.Transport().Narrow()
	if len(narrow) == 0 {
		return api.PartInfo{}
	}
	peers := fmt.Sprintf("node %d", narrow[0])
	if len(narrow) > 1 {
		peers += fmt.Sprintf(" and %d more", len(narrow)-1)
	}
	return api.PartInfo{Wrong: "the network to " + peers + " drops large packets",
		Todo: "check the MTU of the interfaces and switches; ssi uses small packets, but other programs may hang"}
}
