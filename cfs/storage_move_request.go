package cfs

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"ssi/cluster/member"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/errno"
)

// move checks a move, asks for it, and waits for its end. The movers of the two nodes make it, also without this one.
func (r *Root) move(ctx context.Context, p api.CFSMoveParams) (struct{}, error) {
	err := r.askForMove(ctx, p)
	if err == nil {
		err = r.awaitMove(ctx, p)
	}
	if err != nil {
		err = errno.New(errno.KindOf(err), "", 0, "%s: %s", p.Dir, strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	return struct{}{}, err
}

func (r *Root) askForMove(ctx context.Context, p api.CFSMoveParams) error {
	view, err := r.Cluster.Registry().View(ctx)
	if err != nil {
		return err
	}
	members := r.Cluster.Members().Load()
	was, err := diskIn(view, p.Dir)
	if err == nil {
		err = checkNodes(was, p, members.Get(was.Node), members.Get(p.Node))
	}
	if err != nil {
		return err
	}
	now := was
	now.Move = api.DiskMove{From: was.Node, To: p.Node, Step: api.MoveAsked, Force: p.Force && was.Shared.Mirrored()}
	if members.Get(was.Node).State.Alive() && was.Node != p.Node {
		if now, err = r.check(ctx, was.Node, now); err != nil {
			return err
		}
	} else {
		now.Node, now.Move.Step = p.Node, api.MoveTaken
	}
	for _, n := range members.Nodes { // a client that does not follow would be evicted
		if n.State.Alive() && !n.Info.Witness && n.Node != was.Node {
			if _, err := r.check(ctx, n.Node, now); err != nil {
				return err
			}
		}
	}
	return machine{r}.write(ctx, was, now)
}

// diskIn is what the registry has of the disk at a directory.
func diskIn(view registry.View, dir string) (api.MountInfo, error) {
	all, _, err := mountsIn(view)
	if err != nil {
		return api.MountInfo{}, err
	}
	i := slices.IndexFunc(all, func(m api.MountInfo) bool { return m.Dir == dir && m.Kind == api.KindCFS })
	if i < 0 && dir == "/" {
		return api.MountInfo{}, errno.New(errno.Invalid, "", 0,
			"the root cannot move: its server runs from that disk; docs/takeover.md says how it gets one of its own")
	} else if i < 0 {
		return api.MountInfo{}, errno.New(errno.NotFound, "", 0,
			"no disk is mounted there by CFS; `ssi cfs status` lists those that are")
	}
	return all[i], nil
}

// checkNodes says why a disk cannot go from its server to the target.
func checkNodes(disk api.MountInfo, p api.CFSMoveParams, server, target member.Node) error {
	refuse := func(kind errno.Kind, format string, args ...any) error {
		return errno.New(kind, "", 0, format, args...)
	}
	switch {
	case target.State == member.NeverUp:
		return refuse(errno.NotFound, "there is no node %d; `cluster` lists those there are", p.Node)
	case target.State != member.Up:
		return refuse(errno.Unavailable, "node %d is %v", p.Node, target.State)
	case target.Info.Witness:
		return refuse(errno.Invalid, "node %d is a witness, which has no files", p.Node)
	case server.State.Alive() && disk.Move.Step != "":
		return refuse(errno.Exists, "it is moving to node %d", disk.Move.To)
	case disk.Node == p.Node && (!p.Force || !disk.Shared.Mirrored()):
		return refuse(errno.Exists, "node %d is its server already", p.Node)
	case server.State.Alive():
		return nil
	case disk.Shared.UUID == "":
		return refuse(errno.Unavailable, "its server, node %d, is %v, and no other knows which disk it is", disk.Node,
			server.State)
	case !p.Force && !disk.Shared.Reserved():
		return refuse(errno.Unavailable, "its server, node %d, is %v and may still have it mounted: start that, "+
			"or switch it off and say --force", disk.Node, server.State)
	}
	return nil
}

// awaitMove returns when a move has ended.
func (r *Root) awaitMove(ctx context.Context, p api.CFSMoveParams) error {
	deadline, _ := ctx.Deadline()
	late := time.NewTimer(time.Until(deadline) - time.Second) // while there is time to answer
	defer late.Stop()
	for {
		_, written := r.Cluster.Revision().Get()
		disk, err := diskIn(r.Cluster.Registry().Stale(), p.Dir)
		switch {
		case err != nil:
			return err
		case disk.Move.Step != "" && disk.Move.To == p.Node:
		case disk.Node == p.Node && disk.Move.Error == "":
			return nil
		default:
			return fmt.Errorf("it stays with node %d: %s", disk.Node, disk.Move.Error)
		}
		select {
		case <-written:
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-late.C:
			return errno.New(errno.Unknown, "", 0,
				"the move waits for node %d, and goes on by itself; `ssi cfs status` shows it", disk.Node)
		}
	}
}
