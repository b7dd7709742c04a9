package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/internal/blockdev"
	"ssi/cfs/mounts"
	"ssi/cfs/rpc"
	"ssi/internal/api"
	"ssi/internal/kmod"
	"ssi/internal/proc"
)

// daemonMount returns the mount at dir in the namespace of the node and cfs daemons, or the zero value.
func daemonMount(dir string) (proc.Mount, error) {
	text, err := os.ReadFile("/proc/self/mountinfo")
	return mounts.Top(proc.Mounts(string(text)), dir), err
}

// readUUID returns the UUID of the file system on a device, or "" if there is none.
func readUUID(device string) (string, error) {
	f, err := os.OpenFile(device, os.O_RDONLY|unix.O_NONBLOCK, 0) // do not wait for removable media
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }()
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return "", err
	}
	found, err := kmod.ProbeFS(f, size)
	return found.UUID, err
}

// candidates returns the block devices that may hold a disk, without reading any of them. A reserved disk is known by
// its WWID, which rules out copies, and unrelated disks that might hang. Devices that others are built on, such as the
// paths of a multipath disk, are skipped.
func candidates(disk api.SharedDisk) ([]string, error) {
	const dir = "/dev"
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var found, numbers []string
	for _, e := range entries {
		minor, _ := strconv.Atoi(strings.TrimPrefix(e.Name(), "drbd"))
		if e.Type() != fs.ModeDevice || isMirror(minor) { // reading a suspended mirror would block
			continue
		}
		device := filepath.Join(dir, e.Name())
		number, err := mounts.BlockDeviceNumber(device)
		holders, _ := os.ReadDir("/sys/dev/block/" + number + "/holders")
		if err != nil || len(holders) > 0 || slices.Contains(numbers, number) {
			continue
		}
		if dir, err := blockdev.Of(device); !disk.Reserved() || err == nil && dir.Serial() == disk.Serial {
			found, numbers = append(found, device), append(numbers, number)
		}
	}
	return found, nil
}

// checkUnused returns an error if this kernel still has a superblock for the device. A file system holds its device
// exclusively until all data is written, even if it is detached or mounted in another namespace; see O_EXCL in
// open(2).
func checkUnused(device string) error {
	fd, err := unix.Open(device, unix.O_RDONLY|unix.O_EXCL|unix.O_CLOEXEC, 0)
	if errors.Is(err, unix.EBUSY) {
		return fmt.Errorf("%s is still mounted; a process may have a large read-only file on it open, "+
			"or have the disk in its own mount namespace: %w", device, err)
	} else if err != nil {
		return fmt.Errorf("open %s: %w", device, err)
	}
	return unix.Close(fd)
}

// mountDevice mounts a disk that another machine may have written to.
func mountDevice(device, dir string, disk api.SharedDisk) error {
	f, err := os.Open(device)
	if err != nil {
		return err
	}
	// The kernel keeps a device's cache while any process has it open, and the file system would read stale blocks
	// from it.
	if err := errors.Join(unix.IoctlSetInt(int(f.Fd()), unix.BLKFLSBUF, 0), f.Close()); err != nil {
		return fmt.Errorf("drop the cache of %s: %w", device, err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	flags, data := proc.MountFlags(strings.Split(disk.Options, ","))
	if err := unix.Mount(device, dir, disk.Kind, flags, data); err != nil {
		return fmt.Errorf("mount %s: %w; see `dmesg`", device, err)
	}
	return nil
}

// describeDisk returns what another node needs to mount the disk that the cfs daemon has at dir.
func describeDisk(dir, device string) (d api.SharedDisk, err error) {
	text, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return d, err
	}
	mounted := proc.Mounts(string(text))
	disk := mounts.Top(mounted, dir)
	number, err := mounts.BlockDeviceNumber(device)
	if err != nil {
		return d, err
	}
	// Btrfs reports an anonymous device number.
	if disk.Dev != number && disk.Kind != "btrfs" || !errors.Is(checkUnused(device), unix.EBUSY) {
		return d, fmt.Errorf("%s no longer refers to the mounted device", device)
	}
	if i := slices.IndexFunc(mounted, func(o proc.Mount) bool { return o.Dev == disk.Dev && o.Dir != dir }); i >= 0 {
		return d, fmt.Errorf("%s is also mounted at %s, outside CFS", device, mounted[i].Dir)
	}
	if !disk.Writable() {
		return d, errors.New("the disk has become read-only; see `dmesg` on its server")
	}
	if i := slices.IndexFunc(disk.Options, func(o string) bool { return strings.Contains(o, "=/dev/") }); i >= 0 {
		return d, fmt.Errorf("the mount option %s names a device, which may have a different name on another node",
			disk.Options[i])
	}
	d = api.SharedDisk{Kind: disk.Kind, Options: strings.Join(disk.Options, ",")}
	if d.UUID, err = readUUID(device); err == nil && d.UUID == "" {
		err = fmt.Errorf("the file system on %s has no UUID", device)
	}
	return d, err
}

// stampDisk marks the disk mounted at dir, to distinguish it from a copy with the same UUID. The stamp is the access
// time of the server's state directory, which needs no space and which servers never change. stampDisk also syncs the
// disk, which shortens the pause during the move.
func stampDisk(dir string) (int32, error) {
	state, err := os.Open(filepath.Join(dir, rpc.StateDir))
	if err != nil {
		return 0, fmt.Errorf("the server's state directory is missing because the disk was full: %w", err)
	}
	defer func() { _ = state.Close() }()
	stamp := 1 + rand.Int32N(1<<30)
	err = unix.UtimesNano(state.Name(), []unix.Timespec{{Sec: int64(stamp)}, {Nsec: unix.UTIME_OMIT}})
	if err = errors.Join(err, unix.Syncfs(int(state.Fd()))); err != nil {
		return 0, fmt.Errorf("write to the disk: %w", err)
	}
	return stamp, nil
}

// checkStamp returns an error if stamp is nonzero and the disk at dir does not have it.
func checkStamp(dir string, stamp int32) error {
	var st unix.Stat_t
	err := unix.Lstat(filepath.Join(dir, rpc.StateDir), &st)
	if stamp != 0 && (err != nil || st.Atim.Sec != int64(stamp)) {
		return errors.New("the device with the disk's UUID is a copy of the disk")
	}
	return nil
}

// hasErrors reports whether a kernel has recorded errors in an ext2, ext3 or ext4 file system; see s_state in
// Documentation/filesystems/ext4/super.rst.
func hasErrors(device string) bool {
	const state, errorsDetected = 1024 + 0x3a, 2
	f, err := os.Open(device)
	if err != nil {
		return false // mountDevice reports the error
	}
	defer func() { _ = f.Close() }()
	_ = unix.IoctlSetInt(int(f.Fd()), unix.BLKFLSBUF, 0) // mountDevice repeats this and reports errors
	var b [2]byte
	_, err = f.ReadAt(b[:], state)
	return err == nil && binary.LittleEndian.Uint16(b[:])&errorsDetected != 0
}

// probeUnused identifies the file system on a device. It fails if the device is read-only or in use on this machine.
func probeUnused(device string) (kmod.FS, error) {
	f, err := os.OpenFile(device, os.O_RDWR|os.O_EXCL, 0)
	if err != nil {
		return kmod.FS{}, fmt.Errorf("%w; the root needs a writable disk that nothing else uses", err)
	}
	defer func() { _ = f.Close() }()
	if readOnly, _ := unix.IoctlGetUint32(int(f.Fd()), unix.BLKROGET); readOnly != 0 { // open does not check
		return kmod.FS{}, fmt.Errorf("%s is read-only", device)
	}
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return kmod.FS{}, err
	}
	return kmod.ProbeFS(f, size)
}
