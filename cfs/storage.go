package cfs

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"ssi/cfs/reserve"
	"ssi/internal/api"
	"ssi/internal/config"
)

// Programs of the daemon's own file system: the root of users may be what they are needed for.
const (
	e2fsck = "/sbin/e2fsck"
	wipefs = "/sbin/wipefs"
)

// StorageNeeds is what a machine needs in its initramfs to serve these tables.
func StorageNeeds(tables []config.Storage) (modules, programs []string) {
	if slices.ContainsFunc(tables, config.Storage.IsRoot) {
		programs = append(programs, e2fsck)
	}
	if slices.ContainsFunc(tables, func(t config.Storage) bool { return t.Kind == config.StorageMirror }) {
		modules = append(modules, "drbd")
		programs = append(programs, wipefs, "/sbin/drbdsetup", "/lib/drbd/drbdsetup-84", "/sbin/drbdmeta")
	}
	return modules, programs
}

// firstDevice is the device on which the first server of a table makes or finds the file system, while that has no
// entry in the registry. It may be repeated.
func (r *Root) firstDevice(_ context.Context, table api.Storage) (device string, err error) {
	if table.Kind != api.StorageShared {
		return "", fmt.Errorf("storage of the kind %q: %w", table.Kind, errors.ErrUnsupported)
	}
	return filepath.EvalSymlinks(table.Devices[0])
}

// firstTenure claims that device, and completes what the entry is to say of it. It may be repeated.
func (r *Root) firstTenure(_ context.Context, _ api.Storage, disk api.SharedDisk,
	device string) (_ api.SharedDisk, err error) {
	disk.Tenure, disk.Since = 1, 1
	if _, disk.Serial, err = unitOf(device); err != nil {
		return disk, err
	}
	return disk, r.reserve(disk, device, reserve.Keys.Claim)
}

// checkBlank fails if a device has a signature that libblkid knows: of a file system, of partitions, of RAID …
func checkBlank(device string) error {
	ctx, cancel := context.WithTimeout(context.Background(), openTime)
	defer cancel()
	out, err := exec.CommandContext(ctx, wipefs, "--no-act", "--noheadings", "--output=TYPE", device).CombinedOutput()
	words := slices.Compact(strings.Fields(string(out)))
	if err != nil {
		return fmt.Errorf("look whether %s is blank: %w: %.200s", device, err, strings.Join(words, " "))
	} else if len(words) > 0 {
		return fmt.Errorf("%s is not blank (%s); if nobody needs what is on it, run `wipefs -a %[1]s` there", device,
			strings.Join(words, ", "))
	}
	return nil
}
