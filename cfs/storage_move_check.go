package cfs

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/fstab"
	"ssi/internal/id"
	"ssi/internal/whole"
)

// methodCheck asks a node whether it can do its part in a move: an api.MountInfo in JSON → the same, with Shared and
// the stamp filled in by the server.
const methodCheck = "cfs.CheckMove"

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
