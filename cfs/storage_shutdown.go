package cfs

import (
	"context"
	"os"
	"os/signal"
	"slices"

	"ssi/cluster/member"
	"ssi/internal/api"
	"ssi/internal/keeper"
)

// awaitHandOver does that when PID 1 asks for it, unless ctx ends first.
func (r *Root) awaitHandOver(ctx context.Context) {
	asked := make(chan os.Signal, 1)
	signal.Notify(asked, keeper.SigHandOver)
	defer signal.Stop(asked)
	if _, err := r.Cluster.Revision().Wait(ctx, func(uint64) bool {
		all, _, _ := mountsIn(r.Cluster.Registry().Stale()) // enforce says what is wrong with it
		return slices.ContainsFunc(all, func(info api.MountInfo) bool { return info.Shared.Reserved() })
	}); err != nil || machineEnds() {
		return
	}
	if err := os.WriteFile(keeper.HandOverMark, nil, 0o644); err != nil {
		r.Log.Warn("disks will not be handed over before a shutdown", "op", "takeover", "err", err)
	}
	defer func() { _ = os.Remove(keeper.HandOverMark) }() // else PID 1 does
	for ends := false; !ends; ends = machineEnds() {
		select {
		case <-ctx.Done():
			return
		case <-asked:
		}
	}
	ctx, cancel := context.WithTimeout(ctx, keeper.HandOverTime)
	defer cancel()
	if err := r.Role.Sync(ctx); err != nil { // the next server may be about to end, too
		r.Log.Warn("no disk is handed over", "op", "takeover", "err", err)
		return
	}
	for _, info := range r.plannedDisks() {
		if info.Node == r.Cluster.Self() && info.Shared.Reserved() {
			r.handOver(ctx, info)
		}
	}
}

// handOver moves a disk to the first of its servers that takes it. Else it is taken over when this node has left.
func (r *Root) handOver(ctx context.Context, info api.MountInfo) {
	m := machine{r}
	for _, n := range m.servers(info) {
		if n == info.Node || !r.Cluster.Serving().Load().OK || r.Cluster.Members().Load().Get(n).State != member.Up ||
			!m.holds(info, n) {
			continue
		}
		_, err := r.move(ctx, api.CFSMoveParams{Dir: info.Dir, Node: n})
		if err == nil {
			r.Log.Info("a disk is handed over", "op", "takeover", "dir", info.Dir, "peer", n)
			return
		}
		r.Log.Warn("a disk is not handed over", "op", "takeover", "peer", n, "err", err)
	}
}

// letGo unmounts the disks that others take over, for a machine that ends: their servers have ended.
func (r *Root) letGo(ctx context.Context) {
	r.dropLegs(ctx, func() { r.unmountFenced(ctx) })
}

func (r *Root) unmountFenced(ctx context.Context) {
	all, _, _ := mountsIn(r.Cluster.Registry().Stale()) // then they are fenced
	for _, info := range all {
		if info.Node == r.Cluster.Self() && info.Shared.Reserved() {
			if err := unmountDisk(ctx, info); err != nil {
				r.Log.Warn("a disk is taken over while it is mounted", "op", "takeover", "dir", info.Dir, "err", err)
			}
		}
	}
}
