package storage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"ssi/cfs/cfsd"
	"ssi/cfs/mounts"
	"ssi/cfs/reserve"
	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/id"
)

// sharedBackend stores a file system on a disk that several nodes reach. It fences with persistent reservations; see
// package reserve.
type sharedBackend struct{ cluster *cluster.Cluster }

func (sharedBackend) initialDevice(_ context.Context, table api.Storage) (string, error) {
	return filepath.EvalSymlinks(table.Devices[0])
}

func (sharedBackend) serial(_, device string) (string, error) {
	_, serial, err := unitOf(device)
	return serial, err
}

func (s sharedBackend) claim(_ context.Context, info api.MountInfo, device string) error {
	return s.reserve(info.Shared, device, reserve.Keys.Claim)
}

func (sharedBackend) hasData(api.MountInfo, id.Node) bool { return true }

func (sharedBackend) find(_ context.Context, info api.MountInfo, unused bool) (string, error) {
	device, err := findDevice(info.Shared)
	if err == nil && info.Shared.Reserved() {
		_, _, err = unitOf(device) // a move must be refused before the source unmounts
	}
	if err == nil && unused {
		err = checkUnused(device)
	}
	return device, err
}

func (s sharedBackend) fence(_ context.Context, info api.MountInfo, device string) error {
	return s.reserve(info.Shared, device, func(k reserve.Keys, d reserve.Disk) error {
		return k.Take(d, info.Shared.Since, info.Shared.Tenure)
	})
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
	unit, _, err := unitOf(device)
	if err != nil {
		return err
	}
	switch err = do(reserve.KeysOf(s.cluster.Identity().ID, disk.UUID), reserve.Device(unit)); {
	case errors.Is(err, reserve.ErrHeld):
		return fmt.Errorf("%s: %w; `sg_persist -r %[1]s` or `nvme resv-report %[1]s` shows the key", unit, err)
	case errors.Is(err, reserve.ErrUnsupported):
		return fmt.Errorf("%s: %w, so a failed server could not be fenced", unit, reserve.ErrUnsupported)
	case err != nil:
		return fmt.Errorf("reserve %s: %w", unit, err)
	}
	return nil
}

// unitOf returns the whole disk that contains device, which is the unit of reservation, and its WWID if it has one.
// A disk with other partitions is returned together with an error.
func unitOf(device string) (unit, serial string, err error) {
	number, err := mounts.BlockDeviceNumber(device)
	if err != nil {
		return "", "", err
	}
	dir, err := filepath.EvalSymlinks("/sys/dev/block/" + number)
	if err != nil {
		return "", "", err
	}
	return unitAt(dir, device)
}

// unitAt is unitOf for a device whose sysfs directory is dir.
func unitAt(dir, device string) (unit, serial string, err error) {
	unit = device
	if _, missing := os.Stat(filepath.Join(dir, "partition")); missing == nil {
		dir = filepath.Dir(dir)
		unit = filepath.Join("/dev", filepath.Base(dir))
		if all, _ := filepath.Glob(filepath.Join(dir, "*", "partition")); len(all) > 1 { // the pattern is valid
			err = fmt.Errorf("%s has other partitions, but a reservation covers the whole disk", unit)
		}
	}
	for _, pattern := range []string{"wwid", "device/wwid", "slaves/*/wwid", "slaves/*/device/wwid"} {
		files, _ := filepath.Glob(filepath.Join(dir, pattern))
		for _, file := range files {
			if text, missing := os.ReadFile(file); missing == nil { // fails if the device has no WWID
				return unit, strings.Join(strings.Fields(string(text)), " "), err
			}
		}
	}
	return unit, "", err
}
