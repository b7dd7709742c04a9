package cfs

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cluster/member"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/fstab"
	"ssi/internal/id"
	"ssi/internal/whole"
)

// methodCheck asks a node whether it can do its part in a move: an api.MountInfo in JSON → the same, with Shared and
// the stamp filled in by the server.
const methodCheck = "cfs.CheckMove"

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

// check calls methodCheck.
func (r *Root) check(ctx context.Context, n id.Node, info api.MountInfo) (now api.MountInfo, err error) {
	b, err := json.Marshal(info)
	if err != nil {
		return now, err
	}
	var reply wrapperspb.BytesValue
	if err := r.Cluster.Transport().Call(ctx, n, methodCheck, wrapperspb.Bytes(b), &reply); err != nil {
		return now, err
	}
	err = json.Unmarshal(reply.Value, &now)
	return now, err
}

func (r *Root) serveCheck(ctx context.Context, in *wrapperspb.BytesValue) (*wrapperspb.BytesValue, error) {
	var info api.MountInfo
	err := json.Unmarshal(in.Value, &info)
	if err == nil {
		err = r.Role.Follow(ctx, "") // the role may be older than the daemon
	}
	switch self := r.Cluster.Self(); {
	case err != nil:
	case self == info.Move.From:
		err = r.checkServer(ctx, &info)
	case self == info.Move.To:
		err = r.checkTarget(ctx, info)
	}
	if err != nil {
		return nil, errno.New(errno.KindOf(err), "", r.Cluster.Self(), "%w", err)
	}
	b, err := json.Marshal(info)
	return wrapperspb.Bytes(b), err
}

// checkServer says which disk it is. A server that has failed to mount one may still pass it on.
func (r *Root) checkServer(ctx context.Context, info *api.MountInfo) error {
	m, _ := r.Role.Plan().Mount(info.Source)
	if m.Disk == "" && info.Shared.UUID != "" && !m.Draining {
		return nil
	}
	_, err := r.describeServed(ctx, info)
	if err == nil {
		info.Move.Stamp, err = stampDisk(m.Disk)
	}
	return err
}

// describeServed fills in how another node mounts a disk of this one, and returns its device.
func (r *Root) describeServed(ctx context.Context, info *api.MountInfo) (device string, err error) {
	m, _ := r.Role.Plan().Mount(info.Source)
	if m.Disk == "" || m.Draining {
		return "", errors.New("it has not mounted the disk")
	}
	if device, err = os.Readlink(filepath.Join(deviceDir, info.Source)); err != nil {
		return "", err
	}
	disk, err := describeDisk(m.Disk, device)
	if err != nil {
		return "", err
	}
	info.Shared.UUID, info.Shared.Kind, info.Shared.Options = disk.UUID, disk.Kind, disk.Options
	return device, r.checkLines(ctx, *info)
}

// checkLines says which line of fstab(5) would have a machine mount a disk beside its server.
func (r *Root) checkLines(ctx context.Context, info api.MountInfo) error {
	if info.Dir == "/" { // its line names the disk from which a machine starts
		return nil
	}
	root, err := placeIn(r.Cluster.Registry().Stale())
	if err != nil {
		return err
	}
	var text []byte
	if err := r.View(ctx, func() (err error) {
		text, err = whole.Read("/etc/fstab", fstab.MaxSize)
		return err
	}); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if line := bootLine(string(text), info, root.Node); line != 0 {
		return fmt.Errorf("/etc/fstab:%d would mount the disk a second time at a start: give it noauto", line)
	}
	return nil
}

// bootLine is the number of such a line, or 0. Those that enforce mounts at its directory are none: see hasMoved. The
// first node mounts its own before it hears of the cluster.
func bootLine(text string, info api.MountInfo, first id.Node) int {
	lines, _ := fstab.Parse(text) // the others are mounted by nobody
	for _, l := range lines {
		named := strings.Contains(strings.ToLower(l.Spec), info.Shared.UUID)
		if l.Wanted() && (l.Dir == info.Dir && (l.Node() == 0 || l.Node() == first) || l.Dir != info.Dir && named) {
			return l.Line
		}
	}
	return 0
}

// checkTarget says why this node cannot serve a disk.
func (r *Root) checkTarget(ctx context.Context, info api.MountInfo) error {
	if machineEnds() {
		return errors.New("it is shutting down")
	}
	if info.Move.Force { // a node that has started while there was no server cannot have the directory
		_, err := machine{r}.find(ctx, info, false)
		return err
	}
	mounted, err := r.mounted(ctx)
	if err != nil {
		return err
	}
	if !hasCFS(mounted, mountOf(info)) { // its mover would not act, or enforce take it for unmounted
		return errors.New("it does not have the directory by CFS yet; `ssi status` may say why")
	}
	_, err = machine{r}.find(ctx, info, false)
	return err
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
