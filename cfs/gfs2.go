package cfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/mounts"
	"ssi/internal/kmod"
)

const (
	// gfs2Protocol is the disk offset of sb_lockproto; see include/uapi/linux/gfs2_ondisk.h.
	gfs2Protocol = 64<<10 + 96
	// gfs2Timeout limits the wait for the lock manager and the disk.
	gfs2Timeout = 30 * time.Second
)

// prepareGFS2 prepares this machine to mount a GFS2 root, and returns the path of its device.
func (im *importer) prepareGFS2(ctx context.Context, device string) (string, error) {
	if err := im.load("gfs2"); err != nil {
		return "", fmt.Errorf("this kernel has no GFS2 support: %w; use a kernel such as Debian's linux-image-amd64",
			err)
	}
	im.settle() // disk drivers are loaded only after this call
	ctx, cancel := context.WithTimeout(ctx, gfs2Timeout)
	defer cancel()
	if err := im.awaitLocks(ctx); err != nil {
		return "", err
	}
	return findGFS2(ctx, kmod.Disks{Sys: "/sys", Dev: "/dev"}, device, im.cluster.Identity().Name)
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
		return "", fmt.Errorf("%s has no GFS2 file system; check the device name, or see docs/gfs2.md to create one",
			path)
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
		return "", fmt.Errorf("%s uses the lock protocol %q, so mounting it on two machines would corrupt it; "+
			"run `tunegfs2 -o lockproto=lock_dlm`", path, protocol)
	}
	if !strings.HasPrefix(disk.FS.Label, cluster+":") {
		return "", fmt.Errorf("%s has the lock table %q, which belongs to another cluster; "+
			"if that cluster no longer exists, run `tunegfs2 -o locktable=%s:root`", path, disk.FS.Label, cluster)
	}
	return path, nil
}

// mountGFS2 mounts a GFS2 root at mountDir. It sets errors=panic, because a node that withdraws after an error blocks
// the others, whereas a crashed node is recovered. It sets noatime, because readers would otherwise contend for locks.
func mountGFS2(path string) error {
	if err := unix.Mount(path, mountDir, "gfs2", unix.MS_NOATIME, "errors=panic"); err != nil {
		return explainGFS2Error(err)
	}
	if err := mounts.CheckUsable(mountDir); err != nil {
		_ = unix.Unmount(mountDir, unix.MNT_DETACH)
		return err
	}
	return nil
}

// explainGFS2Error explains an error from mounting GFS2.
func explainGFS2Error(err error) error {
	switch {
	case errors.Is(err, unix.EUSERS):
		return fmt.Errorf("GFS2 has too few journals (each machine needs one): %w; add one with `gfs2_jadd -j 1 /`",
			err)
	case errors.Is(err, unix.ENOLCK):
		return fmt.Errorf("the lock manager refused the mount: %w; see `ssi status`", err)
	}
	return fmt.Errorf("mount: %w; see `dmesg`", err)
}
