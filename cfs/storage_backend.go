package cfs

import (
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strings"

	"ssi/cfs/drbd"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/id"
)

// Programs of the daemon's own file system: the root of users may be what they are needed for.
const (
	e2fsck = "/sbin/e2fsck"
	wipefs = "/sbin/wipefs"
)

// storage is where the data of a file system are that another node can take over. Each action may be repeated.
type storage interface {
	// first is firstDevice.
	first(ctx context.Context, table api.Storage) (device string, err error)
	// serial is what tells a device from a copy, or why it cannot be that of a directory.
	serial(dir, device string) (string, error)
	// claim begins the first tenure.
	claim(ctx context.Context, info api.MountInfo, device string) error

	// holds reports whether a node has the data, as far as others can know.
	holds(info api.MountInfo, n id.Node) bool
	// find is the device by which this node can have them; with unused, only if it does not have that mounted.
	find(ctx context.Context, info api.MountInfo, unused bool) (device string, err error)
	// fence makes it writable for the present tenure. No write of an earlier one is acknowledged from then on.
	fence(ctx context.Context, info api.MountInfo, device string) error
	// yield is called when this node has unmounted it.
	yield(ctx context.Context, info api.MountInfo) error
}

func (r *Root) storageFor(table api.Storage) storage {
	if table.Kind == api.StorageMirror {
		return mirrorStorage{r}
	}
	return sharedStorage{r}
}

// storageUnder goes by the entry, for the table may have changed. A disk without one is found as a shared one.
func (r *Root) storageUnder(info api.MountInfo) storage {
	if info.Shared.Mirrored() {
		return mirrorStorage{r}
	}
	return sharedStorage{r}
}

// StorageNeeds is what a machine needs in its initramfs to serve these tables.
func StorageNeeds(tables []config.Storage) (modules, programs []string) {
	if slices.ContainsFunc(tables, config.Storage.IsRoot) {
		programs = append(programs, e2fsck)
	}
	if slices.ContainsFunc(tables, func(t config.Storage) bool { return t.Kind == config.StorageMirror }) {
		modules = append(modules, "drbd")
		programs = append(programs, wipefs, drbd.Setup, drbd.Meta)
	}
	return modules, programs
}

// firstDevice is the device on which the first server of a table makes or finds the file system, while that has no
// entry in the registry. It may be repeated.
func (r *Root) firstDevice(ctx context.Context, table api.Storage) (device string, err error) {
	return r.storageFor(table).first(ctx, table)
}

// firstTenure claims that device, and completes what the entry is to say of it. It may be repeated.
func (r *Root) firstTenure(ctx context.Context, table api.Storage, disk api.SharedDisk,
	device string) (_ api.SharedDisk, err error) {
	s := r.storageFor(table)
	disk.Tenure, disk.Since = 1, 1
	if disk.Serial, err = s.serial(table.Dir, device); err != nil {
		return disk, err
	}
	return disk, s.claim(ctx, api.MountInfo{Dir: table.Dir, Shared: disk}, device)
}

// checkBlank fails if a device has a signature that libblkid knows: of a file system, of partitions, of RAID …
func checkBlank(device string, except ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), openTime)
	defer cancel()
	out, err := exec.CommandContext(ctx, wipefs, "--no-act", "--noheadings", "--output=TYPE", device).CombinedOutput()
	words := slices.Compact(strings.Fields(string(out)))
	if err != nil {
		return fmt.Errorf("look whether %s is blank: %w: %.200s", device, err, strings.Join(words, " "))
	} else if len(words) > 0 && !slices.Equal(words, except) {
		return fmt.Errorf("%s is not blank (%s); if nobody needs what is on it, run `wipefs -a %[1]s` there", device,
			strings.Join(words, ", "))
	}
	return nil
}
