package storage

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

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/supervise"
	"ssi/cfs/mounts"
	"ssi/cluster"
	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/fstab"
	"ssi/internal/id"
	"ssi/internal/whole"
)

// methodCheck asks a node whether it can take part in a move. The request and the reply are an api.MountInfo in JSON.
// The disk's server fills in Shared and the stamp.
const methodCheck = "cfs.CheckMove"

// moveChecker checks whether nodes can take part in a move.
type moveChecker struct {
	cluster  *cluster.Cluster
	daemon   *cfsd.Control
	users    *mounts.Namespace
	backends *backends
}

func (mc *moveChecker) register() { mc.cluster.Transport().Handle(methodCheck, ics.Unary(mc.serve)) }

// ask calls methodCheck on node n.
func (mc *moveChecker) ask(ctx context.Context, n id.Node, info api.MountInfo) (now api.MountInfo, err error) {
	b, err := json.Marshal(info)
	if err != nil {
		return now, err
	}
	var reply wrapperspb.BytesValue
	if err := mc.cluster.Transport().Call(ctx, n, methodCheck, wrapperspb.Bytes(b), &reply); err != nil {
		return now, err
	}
	err = json.Unmarshal(reply.Value, &now)
	return now, err
}

func (mc *moveChecker) serve(ctx context.Context, in *wrapperspb.BytesValue) (*wrapperspb.BytesValue, error) {
	var info api.MountInfo
	err := json.Unmarshal(in.Value, &info)
	if err == nil {
		err = mc.daemon.Follow(ctx, "") // the cfs daemon may be too old to support moves
	}
	switch self := mc.cluster.Self(); {
	case err != nil:
	case self == info.Move.From:
		err = mc.checkServer(ctx, &info)
	case self == info.Move.To:
		err = mc.checkTarget(ctx, info)
	}
	if err != nil {
		return nil, errno.New(errno.KindOf(err), "", mc.cluster.Self(), "%w", err)
	}
	b, err := json.Marshal(info)
	return wrapperspb.Bytes(b), err
}

// checkServer identifies and stamps the disk on its server. A server that failed to mount the disk may still pass it
// on.
func (mc *moveChecker) checkServer(ctx context.Context, info *api.MountInfo) error {
	m, _ := mc.daemon.Plan().Mount(info.Source)
	if m.Disk == "" && info.Shared.UUID != "" && !m.Draining {
		return nil
	}
	_, err := mc.describeServed(ctx, info)
	if err == nil {
		info.Move.Stamp, err = stampDisk(m.Disk)
	}
	return err
}

// describeServed fills in what another node needs to mount a disk that this node serves, and returns its device.
func (mc *moveChecker) describeServed(ctx context.Context, info *api.MountInfo) (device string, err error) {
	m, _ := mc.daemon.Plan().Mount(info.Source)
	if m.Disk == "" || m.Draining {
		return "", errors.New("the server has not mounted the disk")
	}
	if device, err = os.Readlink(filepath.Join(mounts.DeviceDir, info.Source)); err != nil {
		return "", err
	}
	disk, err := describeDisk(m.Disk, device)
	if err != nil {
		return "", err
	}
	info.Shared.UUID, info.Shared.Kind, info.Shared.Options = disk.UUID, disk.Kind, disk.Options
	return device, mc.checkFstab(ctx, *info)
}

// checkFstab returns an error if an fstab line would mount the disk a second time at boot.
func (mc *moveChecker) checkFstab(ctx context.Context, info api.MountInfo) error {
	if info.Dir == "/" { // the line for / names the boot disk
		return nil
	}
	root, err := catalog.ReadRoot(mc.cluster.Registry().Stale())
	if err != nil {
		return err
	}
	var text []byte
	if err := mc.users.Do(ctx, func() (err error) {
		text, err = whole.Read("/etc/fstab", fstab.MaxSize)
		return err
	}); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if line := bootLine(string(text), info, root.Node); line != 0 {
		return fmt.Errorf("/etc/fstab:%d would mount the disk a second time at boot; add the noauto option", line)
	}
	return nil
}

// bootLine returns the number of an fstab line that would mount the disk a second time, or 0. Lines that
// mounts.Enforcer handles for the disk's directory are safe, because it skips moved disks. The first node, however,
// mounts its lines before it contacts the cluster.
func bootLine(text string, info api.MountInfo, first id.Node) int {
	lines, _ := fstab.Parse(text) // invalid lines are never mounted
	for _, l := range lines {
		named := strings.Contains(strings.ToLower(l.Spec), info.Shared.UUID)
		if l.Wanted() && (l.Dir == info.Dir && (l.Node() == 0 || l.Node() == first) || l.Dir != info.Dir && named) {
			return l.Line
		}
	}
	return 0
}

// checkTarget returns an error if this node cannot serve the disk.
func (mc *moveChecker) checkTarget(ctx context.Context, info api.MountInfo) error {
	if supervise.ShuttingDown() {
		return errors.New("the target is shutting down")
	}
	if info.Move.Force { // a node that booted while there was no server cannot have the CFS mount
		_, err := mc.backends.forDisk(info).find(ctx, info, false)
		return err
	}
	mounted, err := mc.users.Mounts(ctx)
	if err != nil {
		return err
	}
	if !mounts.HasCFS(mounted, catalog.ToPlan(info)) { // the mover would ignore it, or the enforcer withdraw it
		return errors.New("the target has not mounted the directory by CFS yet; see `ssi status`")
	}
	_, err = mc.backends.forDisk(info).find(ctx, info, false)
	return err
}
