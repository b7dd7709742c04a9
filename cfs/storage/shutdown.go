package storage

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"slices"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/supervise"
	"ssi/cluster"
	"ssi/cluster/member"
	"ssi/internal/api"
	"ssi/internal/keeper"
)

// shutdown gives up this node's disks when the machine shuts down. The handover happens after user processes have
// exited and before the cfs daemon exits; see keeper.HandOverMark.
type shutdown struct {
	cluster   *cluster.Cluster
	daemon    *cfsd.Control
	mirrors   *mirrorSet
	host      *diskHost
	requester *moveRequester
	log       *slog.Logger
}

// awaitHandover hands over the disks when PID 1 requests it, unless ctx ends first.
func (sd *shutdown) awaitHandover(ctx context.Context) {
	asked := make(chan os.Signal, 1)
	signal.Notify(asked, keeper.SigHandOver)
	defer signal.Stop(asked)
	if _, err := sd.cluster.Revision().Wait(ctx, func(uint64) bool {
		all, _, _ := catalog.ReadMounts(sd.cluster.Registry().Stale()) // the enforcer reports errors
		return slices.ContainsFunc(all, func(info api.MountInfo) bool { return info.Shared.Reserved() })
	}); err != nil || supervise.ShuttingDown() {
		return
	}
	if err := os.WriteFile(keeper.HandOverMark, nil, 0o644); err != nil {
		sd.log.Warn("disks will not be handed over before a shutdown", "op", "takeover", "err", err)
	}
	defer func() { _ = os.Remove(keeper.HandOverMark) }() // PID 1 removes it otherwise
	for stopping := false; !stopping; stopping = supervise.ShuttingDown() {
		select {
		case <-ctx.Done():
			return
		case <-asked:
		}
	}
	ctx, cancel := context.WithTimeout(ctx, keeper.HandOverTime)
	defer cancel()
	if err := sd.daemon.Sync(ctx); err != nil { // the next server may be shutting down too
		sd.log.Warn("cannot hand over disks, because syncing failed", "op", "takeover", "err", err)
		return
	}
	for _, info := range sd.host.plannedDisks() {
		if info.Node == sd.cluster.Self() && info.Shared.Reserved() {
			sd.handOver(ctx, info)
		}
	}
}

// handOver moves a disk to the first of its servers that accepts it. If none does, the disk is taken over after this
// node has left.
func (sd *shutdown) handOver(ctx context.Context, info api.MountInfo) {
	for _, n := range sd.host.servers(info) {
		if n == info.Node || !sd.cluster.Serving().Load().OK ||
			sd.cluster.Members().Load().Get(n).State != member.Up || !sd.host.hasData(info, n) {
			continue
		}
		_, err := sd.requester.move(ctx, api.CFSMoveParams{Dir: info.Dir, Node: n})
		if err == nil {
			sd.log.Info("handed over a disk", "op", "takeover", "dir", info.Dir, "peer", n)
			return
		}
		sd.log.Warn("cannot hand over a disk", "op", "takeover", "peer", n, "err", err)
	}
}

// release unmounts the disks that other nodes will take over, and stops the legs. The servers must have stopped.
func (sd *shutdown) release(ctx context.Context) {
	sd.mirrors.stopLegs(ctx, func() { sd.unmountReserved(ctx) })
}

func (sd *shutdown) unmountReserved(ctx context.Context) {
	all, _, _ := catalog.ReadMounts(sd.cluster.Registry().Stale()) // on failure, the next servers fence the disks
	for _, info := range all {
		if info.Node == sd.cluster.Self() && info.Shared.Reserved() {
			if err := unmountDisk(ctx, info); err != nil {
				sd.log.Warn("cannot unmount a disk before its takeover", "op", "takeover", "dir", info.Dir, "err", err)
			}
		}
	}
}
