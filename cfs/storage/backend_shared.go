package storage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/blockdev"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/iscsi"
	"ssi/cfs/mounts"
	"ssi/cfs/reserve"
	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/id"
)

// sharedBackend stores a file system on a disk that several nodes reach. It fences with persistent reservations; see
// package reserve.
type sharedBackend struct {
	cluster *cluster.Cluster
	paths   *pathWatch
	search  *deviceSearch
}

func (sharedBackend) initialDevice(ctx context.Context, table api.Storage) (string, error) {
	if table.Target != "" {
		return awaitPath(ctx, table)
	}
	return filepath.EvalSymlinks(table.Devices[0])
}

// serial makes the only check of volumes. One that e6d5524d has reserved must remain available.
func (sharedBackend) serial(_, device string) (string, error) {
	dir, err := blockdev.Of(device)
	if err != nil {
		return "", err
	}
	return dir.Serial(), dir.CheckExclusive()
}

func (s sharedBackend) claim(_ context.Context, info api.MountInfo, device string) error {
	dir, err := blockdev.Of(device)
	if err != nil {
		return err
	}
	return s.reserve(info.Shared, device, func(k reserve.Keys, d reserve.Disk) error {
		return s.paths.claim(dir, k, func() error { return k.Claim(d) })
	})
}

func (sharedBackend) hasData(api.MountInfo, id.Node) bool { return true }

func (s sharedBackend) find(ctx context.Context, info api.MountInfo, unused bool) (string, error) {
	devices, err := candidates(info.Shared)
	if err != nil {
		return "", err
	}
	devices = onePath(devices, iscsi.Sysfs, catalog.ReadTable(s.cluster.Registry().Stale(), info.Dir))
	device, err := s.search.find(ctx, devices, info.Shared, info.Move.Step != "" && info.Move.Stamp != 0)
	if err == nil && info.Shared.Reserved() && info.Dir != "/" { // udev and multipathd need the root
		err = checkNotPath(device)
	}
	if err == nil && info.Shared.Reserved() {
		_, _, err = unitOf(device) // a move must be refused before the source unmounts
	}
	if err == nil && unused {
		err = checkUnused(device)
	}
	return device, err
}

func (s sharedBackend) fence(_ context.Context, info api.MountInfo, device string) error {
	return s.reserve(info.Shared, device, func(k reserve.Keys, d reserve.Disk) error { return takeDisk(k, d, info) })
}

// takeDisk starts the epoch of info.Node. If that node already has the registration of another, the disk takes them
// for one machine, and would let both write.
func takeDisk(k reserve.Keys, d reserve.Disk, info api.MountInfo) error {
	for i, other := range strings.Fields(info.Shared.Claimants) {
		if other != info.Node.String() && k.Confirm(d, info.Shared.Since+uint32(i)) == nil {
			return fmt.Errorf("nodes %s and %d have the same iSCSI name or NVMe host ID, so neither can be fenced; "+
				"change /etc/iscsi/initiatorname.iscsi or /etc/nvme/host* on one", other, info.Node)
		}
	}
	return k.Take(d, info.Shared.Since, info.Shared.Tenure)
}

// unregisteredPath returns a path of a served disk over which this node cannot write, or "".
func (s sharedBackend) unregisteredPath(info api.MountInfo) string {
	dir, err := blockdev.Of(filepath.Join(mounts.DeviceDir, info.Source))
	if err != nil { // the server notices that the disk is gone
		return ""
	}
	return s.paths.findUnregistered(dir, s.keys(info.Shared), info.Shared.Tenure, time.Now())
}

func (s sharedBackend) keys(disk api.SharedDisk) reserve.Keys {
	return reserve.KeysOf(s.cluster.Identity().ID, disk.UUID)
}

// yield keeps the reservation, because a delayed node could take an unreserved disk.
func (sharedBackend) yield(context.Context, api.MountInfo) error { return nil }

// unreserve releases the reservation of a disk that was unmounted clusterwide.
func (s sharedBackend) unreserve(m cfsd.Mount) error {
	if !m.Shared.Reserved() || m.Shared.Mirrored() {
		return nil
	}
	device, err := os.Readlink(filepath.Join(mounts.DeviceDir, m.Name()))
	if err != nil {
		return err
	}
	return s.reserve(m.Shared, device, func(k reserve.Keys, d reserve.Disk) error {
		return k.Leave(d, m.Shared.Tenure)
	})
}

// reserve calls do to send reservation commands to the disk that contains device.
func (s sharedBackend) reserve(disk api.SharedDisk, device string, do func(reserve.Keys, reserve.Disk) error) error {
	target, unit, err := unitOf(device)
	if err != nil {
		return err
	}
	switch err = do(s.keys(disk), target); {
	case errors.Is(err, reserve.ErrHeld):
		return fmt.Errorf("%s: %w; `sg_persist -r %[1]s` or `nvme resv-report %[1]s` shows the key", unit, err)
	case errors.Is(err, reserve.ErrUnsupported):
		return fmt.Errorf("%s: %w, so a failed server could not be fenced", unit, reserve.ErrUnsupported)
	case err != nil:
		return fmt.Errorf("reserve %s: %w", unit, err)
	}
	return nil
}

// unitOf returns the whole disk that contains device, which is the unit of reservation, and its name.
func unitOf(device string) (_ reserve.Disk, name string, err error) {
	dir, err := blockdev.Of(device)
	if err != nil {
		return nil, "", err
	}
	disk, name := dir.Reservable(device)
	return disk, name, dir.CheckOnlyPartition()
}
