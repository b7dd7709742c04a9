package storage

import (
	"context"
	"slices"
	"strings"
	"time"

	"ssi/cfs/internal/catalog"
	"ssi/cluster"
	"ssi/cluster/member"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/errno"
)

// moveRequester starts moves and waits for their results.
type moveRequester struct {
	cluster *cluster.Cluster
	host    *diskHost
	checker *moveChecker
}

// move requests a move and waits for it to finish. The movers of the source and target perform it, and continue even
// if this node fails.
func (mr *moveRequester) move(ctx context.Context, p api.CFSMoveParams) (struct{}, error) {
	err := mr.request(ctx, p)
	if err == nil {
		err = mr.await(ctx, p)
	}
	if err != nil {
		err = errno.New(errno.KindOf(err), "", 0, "%s: %s", p.Dir, strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	return struct{}{}, err
}

// request validates a move with all live nodes and records it in the registry.
func (mr *moveRequester) request(ctx context.Context, p api.CFSMoveParams) error {
	view, err := mr.cluster.Registry().View(ctx)
	if err != nil {
		return err
	}
	members := mr.cluster.Members().Load()
	was, err := readDisk(view, p.Dir)
	if err == nil {
		err = checkNodes(was, p, members.Get(was.Node), members.Get(p.Node))
	}
	if err != nil {
		return err
	}
	now := was
	now.Move = api.DiskMove{From: was.Node, To: p.Node, Step: api.MoveAsked, Force: p.Force && was.Shared.Mirrored()}
	if members.Get(was.Node).State.Alive() && was.Node != p.Node {
		if now, err = mr.checker.ask(ctx, was.Node, now); err != nil {
			return err
		}
	} else {
		now.Node, now.Move.Step = p.Node, api.MoveTaken
	}
	for _, n := range members.Nodes { // a client that cannot follow the move would be evicted
		if n.State.Alive() && !n.Info.Witness && n.Node != was.Node {
			if _, err := mr.checker.ask(ctx, n.Node, now); err != nil {
				return err
			}
		}
	}
	return mr.host.write(ctx, was, now)
}

// readDisk returns the registry entry of the CFS disk at dir.
func readDisk(view registry.View, dir string) (api.MountInfo, error) {
	all, _, err := catalog.ReadMounts(view)
	if err != nil {
		return api.MountInfo{}, err
	}
	i := slices.IndexFunc(all, func(m api.MountInfo) bool { return m.Dir == dir && m.Kind == api.KindCFS })
	if i < 0 && dir == "/" {
		return api.MountInfo{}, errno.New(errno.Invalid, "", 0,
			"the root cannot move, because its server boots from that disk; "+
				"see docs/takeover.md to put it on a separate disk")
	} else if i < 0 {
		return api.MountInfo{}, errno.New(errno.NotFound, "", 0,
			"no disk is mounted there by CFS; `ssi cfs status` lists the disks")
	}
	return all[i], nil
}

// checkNodes returns an error if the states of the disk, its server or the target rule out a move.
func checkNodes(disk api.MountInfo, p api.CFSMoveParams, server, target member.Node) error {
	refuse := func(kind errno.Kind, format string, args ...any) error {
		return errno.New(kind, "", 0, format, args...)
	}
	switch {
	case target.State == member.NeverUp:
		return refuse(errno.NotFound, "there is no node %d; `cluster` lists the nodes", p.Node)
	case target.State != member.Up:
		return refuse(errno.Unavailable, "node %d is %v", p.Node, target.State)
	case target.Info.Witness:
		return refuse(errno.Invalid, "node %d is a witness and cannot serve files", p.Node)
	case server.State.Alive() && disk.Move.Step != "":
		return refuse(errno.Exists, "the disk is already moving to node %d", disk.Move.To)
	case disk.Node == p.Node && (!p.Force || !disk.Shared.Mirrored()):
		return refuse(errno.Exists, "node %d already serves the disk", p.Node)
	case server.State.Alive():
		return nil
	case disk.Shared.UUID == "":
		return refuse(errno.Unavailable, "the server, node %d, is %v, and no other node can identify the disk",
			disk.Node,
			server.State)
	case !p.Force && !disk.Shared.Reserved():
		return refuse(errno.Unavailable, "the server, node %d, is %v and may still have the disk mounted; "+
			"start that node, or power it off and use --force", disk.Node, server.State)
	}
	return nil
}

// await waits until a move has succeeded or failed.
func (mr *moveRequester) await(ctx context.Context, p api.CFSMoveParams) error {
	deadline, _ := ctx.Deadline()
	late := time.NewTimer(time.Until(deadline) - time.Second) // leave time to send the reply
	defer late.Stop()
	for {
		_, written := mr.cluster.Revision().Get()
		disk, err := readDisk(mr.cluster.Registry().Stale(), p.Dir)
		if err != nil {
			return err
		}
		if ended, err := disk.MoveResult(p.Node); ended {
			return err
		}
		select {
		case <-written:
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-late.C:
			return errno.New(errno.Unknown, "", 0,
				"the move is waiting for node %d and %s; see `ssi cfs status`", disk.Node, api.MoveContinues)
		}
	}
}
