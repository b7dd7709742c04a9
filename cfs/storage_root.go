package cfs

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"ssi/internal/api"
	"ssi/internal/whole"
)

// The label of its file system says how far it has come. Nothing but a blank disk, and an unfinished copy of the same
// cluster, is ever formatted.
const (
	labelCopying = "ssi-copying"
	labelRoot    = "ssi-cluster"
)

// copiedFile in the state directory says that the root of this machine was copied to such a disk.
const copiedFile = "root-copied"

// foundRoot gives the root its file system and its entry, unless it has one. It may be cut short anywhere.
func (r *Root) foundRoot(ctx context.Context, table api.Storage) error {
	if all, _, err := mountsIn(r.Cluster.Registry().Stale()); err != nil || contains(all, "/") {
		return err
	}
	device, err := r.firstDevice(ctx, table)
	if err != nil {
		return err
	}
	disk, err := r.prepareRoot(ctx, table, device)
	if err != nil {
		return err
	}
	if err := whole.Write(filepath.Join(r.StateDir, copiedFile), 0o600, []byte(disk.UUID+"\n")); err != nil {
		return err
	}
	all, revision, err := mountsIn(r.Cluster.Registry().Stale())
	if err != nil || contains(all, "/") {
		return err
	}
	self := r.Cluster.Self()
	all = slices.DeleteFunc(all, func(m api.MountInfo) bool { // they are in the copy, or are mounted anew
		return m.Kind == api.KindCFS && m.Node == self && m.Shared.UUID == ""
	})
	// By another name than the own root, whose clients would take the copy for the same files.
	root := api.MountInfo{Dir: "/", Kind: api.KindCFS, Source: fmt.Sprintf("cfs-root-%.8s", disk.UUID), Node: self,
		Options: []string{}, Shared: disk}
	return r.shareMounts(ctx, append([]api.MountInfo{root}, all...), revision)
}

// prepareRoot begins the first tenure of a device, and copies the root of this machine to it if it has none.
func (r *Root) prepareRoot(ctx context.Context, table api.Storage, device string) (api.SharedDisk, error) {
	me := r.Cluster.Identity()
	disk := api.SharedDisk{UUID: rootUUID(me.ID, table), Kind: "ext4", Options: "rw"}
	found, err := probeUnused(device)
	complete := found.Type == disk.Kind && found.Label == labelRoot
	switch {
	case err != nil:
	case complete: // without its journal, for it is not ours to write yet
		disk.UUID = found.UUID
		err = withDisk(device, "ro,noload", func(dir string) error {
			return errors.Join(usable(dir), checkClaim(dir, me.ID))
		})
	case found.Label != labelCopying || found.UUID != disk.UUID:
		err = checkBlank(device)
	}
	if err == nil {
		disk, err = r.firstTenure(ctx, table, disk, device)
	}
	if err != nil {
		return disk, err
	}
	if complete {
		return disk, withDisk(device, disk.Options, func(dir string) error { return claim(dir, me.ID, me.Name) })
	}
	return disk, r.copyRoot(ctx, device, disk)
}

// rootUUID is the same at each attempt, and so is the key of the reservation: version 8 of RFC 9562.
func rootUUID(cluster string, table api.Storage) string {
	b := sha256.Sum256([]byte(cluster + " " + strings.Join(table.Devices, " ")))
	b[6], b[8] = b[6]&0x0f|0x80, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:16])
}
