package mounts

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cfs/internal/catalog"
	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/retry"
)

// methodAwaitMounts returns when a node has acted on new clusterwide mounts. The request is awaitedMounts in JSON.
const methodAwaitMounts = "cfs.AwaitMounts"

type awaitedMounts struct {
	Dirs     []string `json:"dirs"`
	Revision uint64   `json:"revision"` // of a list of clusterwide mounts that has them
}

// passResult describes one pass of the Enforcer.
type passResult struct {
	mounted   []proc.Mount
	all       []api.MountInfo  // the clusterwide mounts at its start
	revision  uint64           // of all
	busy      []string         // directories that need another pass
	conflicts map[string]error // by directory
	failed    map[string]failure
}

// settles reports whether the pass has found nothing to do for some mounts, or for those above them.
func (p passResult) settles(a awaitedMounts) bool {
	return p.revision >= a.Revision && !slices.ContainsFunc(a.Dirs, func(dir string) bool {
		return slices.ContainsFunc(p.busy, AtOrAbove(dir))
	})
}

// Register adds the method that other nodes call after a mount.
func (e *Enforcer) Register() {
	e.Cluster.Transport().Handle(methodAwaitMounts, ics.Unary(e.serveAwait))
}

// Track calls run, during which a process may mount file systems. It returns the directories to pass to Await.
// It does nothing unless the root is on CFS.
func (e *Enforcer) Track(ctx context.Context, run func()) (dirs []string, err error) {
	if len(e.Daemon.Plan().Mounts) == 0 {
		return nil, nil
	}
	before, err := e.Users.Mounts(ctx)
	if err != nil || Root(before).Kind != api.KindCFS {
		return nil, err
	}
	defer e.tracker.add(before)()
	run()
	after, err := e.Users.Mounts(ctx)
	return newDirs(before, after), err
}

// Await waits until each node has this node's new mounts at dirs, or has failed to mount them, which Status reports.
// It returns a warning for each mount that cannot be shared yet, and fails if a directory has another shared mount.
func (e *Enforcer) Await(ctx context.Context, dirs []string) (warnings []string, _ error) {
	pass, err := e.settle(ctx, awaitedMounts{Dirs: dirs})
	shared := awaitedMounts{Revision: pass.revision}
	for _, dir := range slices.Compact(slices.Sorted(slices.Values(dirs))) {
		switch top := Top(pass.mounted, dir); {
		case pass.conflicts[dir] != nil:
			err = errors.Join(err, pass.conflicts[dir])
		case pass.failed[dir].err != nil:
			warnings = append(warnings, fmt.Sprintf("%s: %v; see `ssi status`", dir, pass.failed[dir].err))
		case top.Kind == api.KindCFS && !top.Writable():
			warnings = append(warnings, dir+": only this node's mount is read-only; other nodes can still write")
		case catalog.HasDir(pass.all, dir):
			shared.Dirs = append(shared.Dirs, dir)
		}
	}
	if len(shared.Dirs) > 0 {
		err = errors.Join(err, e.awaitPeers(ctx, shared))
	}
	return warnings, err
}

func (e *Enforcer) awaitPeers(ctx context.Context, a awaitedMounts) error {
	request, err := json.Marshal(a)
	if err != nil {
		return err
	}
	var peers errgroup.Group
	for _, n := range e.Cluster.Members().Load().Nodes {
		if n.Node != e.Cluster.Self() && !n.Info.Witness {
			peers.Go(func() error { return e.awaitPeer(ctx, n.Node, request) })
		}
	}
	return peers.Wait()
}

// awaitPeer calls methodAwaitMounts until the node answers or is dead. Earlier releases lack the method.
func (e *Enforcer) awaitPeer(ctx context.Context, node id.Node, request []byte) error {
	for range retry.Until(ctx, fastPollInterval, pollInterval) {
		if e.Cluster.Serving().Load().OK && !e.Cluster.Members().Load().Get(node).State.Alive() {
			return nil
		}
		err := e.Cluster.Transport().Call(ctx, node, methodAwaitMounts, wrapperspb.Bytes(request), &emptypb.Empty{})
		if err == nil || errno.Is(err, errno.NotFound) {
			return nil
		}
	}
	return context.Cause(ctx)
}

func (e *Enforcer) serveAwait(ctx context.Context, request *wrapperspb.BytesValue) (*emptypb.Empty, error) {
	var a awaitedMounts
	if err := json.Unmarshal(request.Value, &a); err != nil {
		return nil, err
	}
	mounted, err := e.Users.Mounts(ctx)
	if err == nil && Root(mounted).Kind == api.KindCFS { // otherwise Run may never start
		_, err = e.settle(ctx, a)
	}
	return &emptypb.Empty{}, err
}

// settle requests passes until one settles the mounts, or Run has ended.
func (e *Enforcer) settle(ctx context.Context, a awaitedMounts) (passResult, error) {
	results := make(chan passResult, 1)
	for range retry.Until(ctx, time.Millisecond, pollInterval/8) {
		select {
		case e.requests <- results:
		case <-e.ended:
		case <-ctx.Done():
		}
		select {
		case pass := <-results:
			if pass.settles(a) {
				return pass, nil
			}
		case <-e.ended:
			return passResult{}, nil
		case <-ctx.Done():
		}
	}
	return passResult{}, context.Cause(ctx)
}
