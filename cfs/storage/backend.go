package storage

import (
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strings"

	"ssi/cfs/drbd"
	"ssi/cfs/iscsi"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/id"
)

// These programs come from the daemon's own root, because the shared root may be the disk that needs them.
const (
	e2fsck = "/sbin/e2fsck"
	wipefs = "/sbin/wipefs"
)

// backend stores a file system that another node can take over. All methods are idempotent.
type backend interface {
	// initialDevice returns the device on which a table's first server creates or finds the file system, before it has
	// a registry entry.
	initialDevice(ctx context.Context, table api.Storage) (device string, err error)
	// serial returns the identifier that distinguishes device from a copy. It fails if device cannot back dir.
	serial(dir, device string) (string, error)
	// claim starts the first epoch.
	claim(ctx context.Context, info api.MountInfo, device string) error

	// hasData reports whether node n has current data, as far as other nodes can tell.
	hasData(info api.MountInfo, n id.Node) bool
	// find returns this node's device for the file system. If unused is set, it must not be mounted here.
	find(ctx context.Context, info api.MountInfo, unused bool) (device string, err error)
	// fence makes device writable for the current epoch. No write of an earlier epoch is acknowledged afterwards.
	fence(ctx context.Context, info api.MountInfo, device string) error
	// yield is called after this node has unmounted the file system.
	yield(ctx context.Context, info api.MountInfo) error
}

// backends selects the backend of a disk.
type backends struct {
	shared sharedBackend
	mirror mirrorBackend
}

// forTable returns the backend that a table asks for.
func (b *backends) forTable(table api.Storage) backend {
	if table.Kind == api.StorageMirror {
		return b.mirror
	}
	return b.shared
}

// forDisk returns the backend named in a disk's registry entry; its table may have changed since. A disk without a
// table is treated as a shared disk.
func (b *backends) forDisk(info api.MountInfo) backend {
	if info.Shared.Mirrored() {
		return b.mirror
	}
	return b.shared
}

// Needs returns the modules and programs that a machine needs in its initramfs to serve these tables.
func Needs(tables []config.Storage) (modules, programs []string) {
	if slices.ContainsFunc(tables, config.Storage.IsRoot) {
		programs = append(programs, e2fsck)
	}
	if slices.ContainsFunc(tables, func(t config.Storage) bool { return t.Kind == config.StorageMirror }) {
		modules = append(modules, "drbd")
		programs = append(programs, wipefs, drbd.Setup, drbd.Meta)
	}
	if slices.ContainsFunc(tables, func(t config.Storage) bool { return t.Target != "" }) {
		modules = append(modules, iscsi.Modules()...)
		programs = append(programs, iscsi.Daemon, iscsi.Admin)
	}
	return modules, programs
}

// startFirstEpoch claims a device, and returns disk with its epoch and serial number set. It is idempotent.
func (b *backends) startFirstEpoch(ctx context.Context, table api.Storage, disk api.SharedDisk,
	device string) (_ api.SharedDisk, err error) {
	s := b.forTable(table)
	disk.Tenure, disk.Since = 1, 1
	if disk.Serial, err = s.serial(table.Dir, device); err != nil {
		return disk, err
	}
	return disk, s.claim(ctx, api.MountInfo{Dir: table.Dir, Shared: disk}, device)
}

// checkBlank returns an error if libblkid finds a signature on a device, such as a file system, partition table or
// RAID member, other than exactly those in except.
func checkBlank(device string, except ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), setupTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, wipefs, "--no-act", "--noheadings", "--output=TYPE", device).CombinedOutput()
	words := slices.Compact(strings.Fields(string(out)))
	if err != nil {
		return fmt.Errorf("check whether %s is blank: %w: %.200s", device, err, strings.Join(words, " "))
	} else if len(words) > 0 && !slices.Equal(words, except) {
		return fmt.Errorf("%s is not blank (%s); if its data is not needed, run `wipefs -a %[1]s` on that node",
			device,
			strings.Join(words, ", "))
	}
	return nil
}
