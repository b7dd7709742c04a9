package cfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"ssi/cfs/cfsd"
	"ssi/cfs/reserve"
	"ssi/internal/api"
	"ssi/internal/id"
)

// sharedStorage is a disk that several nodes reach. It fences by itself: package reserve.
type sharedStorage struct{ *Root }

func (sharedStorage) first(_ context.Context, table api.Storage) (string, error) {
	return filepath.EvalSymlinks(table.Devices[0])
}

func (sharedStorage) serial(_, device string) (string, error) {
	_, serial, err := unitOf(device)
	return serial, err
}

func (s sharedStorage) claim(_ context.Context, info api.MountInfo, device string) error {
	return s.reserve(info.Shared, device, reserve.Keys.Claim)
}

func (sharedStorage) holds(api.MountInfo, id.Node) bool { return true }

func (sharedStorage) find(_ context.Context, info api.MountInfo, unused bool) (string, error) {
	device, err := findDevice("/dev", info.Shared.UUID)
	if err == nil && unused {
		err = checkUnused(device)
	}
	if err == nil && info.Shared.Reserved() {
		err = checkSerial(info.Shared, device)
	}
	return device, err
}

func (s sharedStorage) fence(_ context.Context, info api.MountInfo, device string) error {
	return s.reserve(info.Shared, device, func(k reserve.Keys, d reserve.Disk) error {
		return k.Take(d, info.Shared.Since, info.Shared.Tenure)
	})
}

// yield keeps the reservation: a late node could take a free one.
func (sharedStorage) yield(context.Context, api.MountInfo) error { return nil }

// unreserve is for a disk that was unmounted for all.
func (r *Root) unreserve(m cfsd.Mount) error {
	if !m.Shared.Reserved() || m.Shared.Mirrored() {
		return nil
	}
	device, err := os.Readlink(filepath.Join(deviceDir, m.Name()))
	if err != nil {
		return err
	}
	return r.reserve(m.Shared, device, func(k reserve.Keys, d reserve.Disk) error {
		return k.Leave(d, m.Shared.Tenure)
	})
}

// reserve gives commands to the disk that has the device of a file system.
func (r *Root) reserve(disk api.SharedDisk, device string, do func(reserve.Keys, reserve.Disk) error) error {
	unit, _, err := unitOf(device)
	if err != nil {
		return err
	}
	switch err = do(reserve.KeysOf(r.Cluster.Identity().ID, disk.UUID), reserve.Device(unit)); {
	case errors.Is(err, reserve.ErrHeld):
		return fmt.Errorf("%s: %w; `sg_persist -r %[1]s` or `nvme resv-report %[1]s` shows the key", unit, err)
	case errors.Is(err, reserve.ErrUnsupported):
		return fmt.Errorf("%s: %w, so nothing would keep a dead server from writing", unit, reserve.ErrUnsupported)
	case err != nil:
		return fmt.Errorf("reserve %s: %w", unit, err)
	}
	return nil
}

// unitOf is the whole disk of a device, which is what can be reserved, and the WWID of that, if it has one.
func unitOf(device string) (unit, serial string, err error) {
	number, err := deviceNumber(device)
	if err != nil {
		return "", "", err
	}
	dir, err := filepath.EvalSymlinks("/sys/dev/block/" + number)
	if err != nil {
		return "", "", err
	}
	return unitAt(dir, device)
}

// unitAt is unitOf by the directory of the device in sysfs.
func unitAt(dir, device string) (unit, serial string, err error) {
	unit = device
	if _, err := os.Stat(filepath.Join(dir, "partition")); err == nil {
		dir = filepath.Dir(dir)
		unit = filepath.Join("/dev", filepath.Base(dir))
		if all, _ := filepath.Glob(filepath.Join(dir, "*", "partition")); len(all) > 1 { // the pattern is valid
			return "", "", fmt.Errorf("%s has other partitions, and a reservation is for all of a disk", unit)
		}
	}
	for _, pattern := range []string{"wwid", "device/wwid", "slaves/*/wwid", "slaves/*/device/wwid"} {
		files, _ := filepath.Glob(filepath.Join(dir, pattern))
		for _, file := range files {
			if text, err := os.ReadFile(file); err == nil { // else it has none
				return unit, strings.Join(strings.Fields(string(text)), " "), nil
			}
		}
	}
	return unit, "", nil
}

// checkSerial fails for a copy of a disk, which has the same UUID.
func checkSerial(disk api.SharedDisk, device string) error {
	_, serial, err := unitOf(device)
	if err == nil && serial != disk.Serial {
		err = fmt.Errorf("%s is a copy of the disk: its WWID is %q, not %q", device, serial, disk.Serial)
	}
	return err
}
