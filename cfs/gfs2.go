package cfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/kmod"
)

// Of include/uapi/linux/gfs2_ondisk.h.
const (
	gfs2Magic    = 0x01161970
	gfs2Protocol = 64<<10 + 96 // where on the disk sb_lockproto is
)

// prepareDisk gets this machine ready to mount a GFS2, and returns the path of its device.
func (r *Root) prepareDisk(ctx context.Context, device string) (string, error) {
	if err := r.Load("gfs2"); err != nil {
		return "", fmt.Errorf("this kernel has no GFS2, Debian's linux-image-amd64 has: %w", err)
	}
	r.settle() // the drivers of disks are among what waits for that
	ctx, cancel := context.WithTimeout(ctx, openTime)
	defer cancel()
	if err := r.Locks(ctx); err != nil {
		return "", err
	}
	return findGFS2(ctx, kmod.Disks{Sys: "/sys", Dev: "/dev"}, device, r.Cluster.Identity().Name)
}

// findGFS2 waits for a disk, and returns its path if the nodes of the cluster can mount it together.
func findGFS2(ctx context.Context, disks kmod.Disks, device, cluster string) (string, error) {
	spec, err := kmod.ParseSpec(device)
	if err != nil {
		return "", err
	}
	disk, err := disks.Wait(ctx, spec, nil)
	if err = errors.Join(err, disk.Err); err != nil {
		return "", err
	}
	path := filepath.Join(disks.Dev, disk.Name)
	if disk.FS.Type != "gfs2" {
		return "", fmt.Errorf("%s has no GFS2: is it the right disk? docs/gfs2.md says how to make one", path)
	}
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }()
	var b [64]byte
	if _, err := f.ReadAt(b[:], gfs2Protocol); err != nil {
		return "", fmt.Errorf("read %s: %w", path, err)
	}
	if protocol, _, _ := strings.Cut(string(b[:]), "\x00"); protocol != "lock_dlm" {
		return "", fmt.Errorf("%s is locked by %q, and two machines would destroy it: "+
			"`tunegfs2 -o lockproto=lock_dlm` changes that", path, protocol)
	}
	if !strings.HasPrefix(disk.FS.Label, cluster+":") {
		return "", fmt.Errorf("%s has the lock table %q, of another cluster: if that is gone, "+
			"`tunegfs2 -o locktable=%s:root` gives it to this one", path, disk.FS.Label, cluster)
	}
	return path, nil
}

// mountGFS2 mounts the root at mountDir. A node that withdrew from it after an error would hold up the others; one
// that panics is recovered. Times of access would have readers take each other's locks.
func mountGFS2(path string) error {
	if err := unix.Mount(path, mountDir, "gfs2", unix.MS_NOATIME, "errors=panic"); err != nil {
		return diskRefusal(err)
	}
	if err := usable(mountDir); err != nil {
		_ = unix.Unmount(mountDir, unix.MNT_DETACH)
		return err
	}
	return nil
}

// diskRefusal explains what mount(2) says of a GFS2.
func diskRefusal(err error) error {
	switch {
	case errors.Is(err, unix.EUSERS):
		return fmt.Errorf("it has too few journals, each machine needs one: `gfs2_jadd -j 1 /` adds one: %w", err)
	case errors.Is(err, unix.ENOLCK):
		return fmt.Errorf("the lock manager refuses it, `ssi status` says why: %w", err)
	}
	return fmt.Errorf("mount: %w; `dmesg` may say why", err)
}
