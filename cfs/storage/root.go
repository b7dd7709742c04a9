package storage

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"

	"ssi/cfs/internal/catalog"
	"ssi/cfs/mounts"
	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/whole"
)

// The file system label records whether the copy is complete. Only a blank disk, or an incomplete copy made by the
// same cluster, is ever formatted.
const (
	labelCopying = "ssi-copying"
	labelRoot    = "ssi-cluster"
)

// RootCopiedFile exists in the state directory once this machine's root has been copied to a [[storage]] disk.
const RootCopiedFile = "root-copied"

// rootCreator creates the root on a disk with a [[storage]] table. No machine boots from that disk, so any of its
// servers can release it. It has an entry in the clusterwide mounts like any other disk, and all machines mount it as
// diskless machines do.
type rootCreator struct {
	cluster  *cluster.Cluster
	catalog  *catalog.Store
	backends *backends
	log      *slog.Logger

	stateDir   string
	localFiles []string // local_files in ssi.toml

	report   func(activity string) // sets and logs the status of the root
	progress func(activity string) // sets that status without logging it
}

// create makes the root's file system and registry entry, unless the entry exists. It is safe to interrupt at any
// point.
func (rc *rootCreator) create(ctx context.Context, table api.Storage) error {
	if all, _, err := catalog.ReadMounts(rc.cluster.Registry().Stale()); err != nil || catalog.HasDir(all, "/") {
		return err
	}
	device, err := rc.backends.forTable(table).initialDevice(ctx, table)
	if err != nil {
		return err
	}
	disk, err := rc.prepare(ctx, table, device)
	if err != nil {
		return err
	}
	if err := whole.Write(filepath.Join(rc.stateDir, RootCopiedFile), 0o600, []byte(disk.UUID+"\n")); err != nil {
		return err
	}
	all, revision, err := catalog.ReadMounts(rc.cluster.Registry().Stale())
	if err != nil || catalog.HasDir(all, "/") {
		return err
	}
	self := rc.cluster.Self()
	all = slices.DeleteFunc(all, func(m api.MountInfo) bool { // these disks were copied, or will be remounted
		return m.Kind == api.KindCFS && m.Node == self && m.Shared.UUID == ""
	})
	// The name differs from that of the machine's own root, whose clients would mistake the copy for the original.
	root := api.MountInfo{Dir: "/", Kind: api.KindCFS, Source: fmt.Sprintf("cfs-root-%.8s", disk.UUID), Node: self,
		Options: []string{}, Shared: disk}
	return rc.catalog.WriteMounts(ctx, append([]api.MountInfo{root}, all...), revision)
}

// prepare starts the first epoch of a device, and copies this machine's root to it unless it already holds a root.
func (rc *rootCreator) prepare(ctx context.Context, table api.Storage, device string) (api.SharedDisk, error) {
	me := rc.cluster.Identity()
	disk := api.SharedDisk{UUID: rootUUID(me.ID, table), Kind: "ext4", Options: "rw"}
	found, err := probeUnused(device)
	complete := found.Type == disk.Kind && found.Label == labelRoot
	switch {
	case err != nil:
	case complete: // skip journal replay, because this node may not write to the disk yet
		disk.UUID = found.UUID
		err = withDisk(device, "ro,noload", func(dir string) error {
			return errors.Join(mounts.CheckUsable(dir), mounts.CheckClaim(dir, me.ID))
		})
	case found.Label != labelCopying || found.UUID != disk.UUID:
		err = checkBlank(device)
	}
	if err == nil {
		disk, err = rc.backends.startFirstEpoch(ctx, table, disk, device)
	}
	if err != nil {
		return disk, err
	}
	if complete {
		return disk, withDisk(device, disk.Options, func(dir string) error {
			return mounts.Claim(dir, me.ID, me.Name)
		})
	}
	return disk, rc.copyRoot(ctx, device, disk)
}

// rootUUID returns a version 8 UUID (RFC 9562). It is the same for every attempt, so the reservation key is too.
func rootUUID(cluster string, table api.Storage) string {
	b := sha256.Sum256([]byte(cluster + " " + strings.Join(table.Devices, " ")))
	b[6], b[8] = b[6]&0x0f|0x80, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:16])
}
