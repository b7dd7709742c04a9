package cfs

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/kmod"
	"ssi/internal/whole"
)

// A root with a table [[storage]] is on a disk from which no machine starts, so any of its servers can let go of it.
// It is an entry of the mounts like any disk that is taken over, and all machines take it as those without a disk do.

// The label of its file system says how far it has come. Nothing but a blank disk, and an unfinished copy of the same
// cluster, is ever formatted.
const (
	labelCopying = "ssi-copying"
	labelRoot    = "ssi-cluster"
)

// copiedFile in the state directory says that the root of this machine was copied to such a disk.
const copiedFile = "root-copied"

// stored reports whether it is such a root.
func (p Place) stored() bool { return p.CFS && p.Outside }

func isRoot(m api.MountInfo) bool { return m.Dir == "/" }

// rootTable is that of the root; the zero value if there is none.
func rootTable(all []api.Storage) api.Storage {
	if i := slices.IndexFunc(all, func(s api.Storage) bool { return s.Dir == "/" }); i >= 0 {
		return all[i]
	}
	return api.Storage{}
}

// storeRoot is the work of a node whose ssi.toml has the table.
func (r *Root) storeRoot(ctx context.Context) error {
	if rootTable(storageOf(r.Storage)).Dir == "" { // it was removed since the start of the machine
		return r.take(ctx)
	}
	if err := r.announceStorage(ctx); err != nil {
		return err
	}
	place, _ := placeIn(r.Cluster.Registry().Stale()) // take says what is wrong with it
	if table := rootTable(place.Storage); slices.Index(table.Servers, r.Cluster.Self()) == 0 {
		if err := r.foundRoot(ctx, table); err != nil {
			return fmt.Errorf("the cluster has no root: %w", err)
		}
	}
	return r.take(ctx)
}

// announceStorage publishes the table. Several nodes may have it; the first of them counts while that is alive.
func (r *Root) announceStorage(ctx context.Context) error {
	if err := r.catchUp(ctx); err != nil {
		return err
	}
	self := r.Cluster.Self()
	now, _ := placeIn(r.Cluster.Registry().Stale()) // one that is wrong is replaced
	if now.stored() && now.Node != self && (machine{r}).alive(now.Node) {
		if !reflect.DeepEqual(now.Storage, storageOf(r.Storage)) {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.Refused = fmt.Errorf("its [[storage]] differs from that of node %d, which counts: make them the same, "+
				"and restart both daemons", now.Node)
		}
		return nil
	}
	want := Place{Node: self, CFS: true, Outside: true, Tunnel: r.Tunnel, Services: r.Services, Path: "/"}
	if err := r.publish(ctx, want); err != nil {
		return err
	}
	return r.catchUp(ctx)
}

// catchUp returns when this node has all that the registry had.
func (r *Root) catchUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	return r.Cluster.Barrier(ctx)
}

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

// probeUnused is what a device holds that this machine may write to, and does not use.
func probeUnused(device string) (kmod.FS, error) {
	f, err := os.OpenFile(device, os.O_RDWR|os.O_EXCL, 0)
	if err != nil {
		return kmod.FS{}, fmt.Errorf("%w; the root needs a writable disk that nothing else uses", err)
	}
	defer func() { _ = f.Close() }()
	if readOnly, _ := unix.IoctlGetUint32(int(f.Fd()), unix.BLKROGET); readOnly != 0 { // it opens all the same
		return kmod.FS{}, fmt.Errorf("%s is read-only", device)
	}
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return kmod.FS{}, err
	}
	return kmod.ProbeFS(f, size)
}
