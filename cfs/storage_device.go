package cfs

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

	"ssi/cfs/rpc"
	"ssi/internal/api"
	"ssi/internal/kmod"
	"ssi/internal/proc"
)

// ownMount is what the daemon and the role have mounted at a directory; the zero value if nothing.
func ownMount(dir string) (proc.Mount, error) {
	text, err := os.ReadFile("/proc/self/mountinfo")
	return topMount(proc.Mounts(string(text)), dir), err
}

// readUUID is that of the file system on a device; "" if there is none.
func readUUID(device string) (string, error) {
	f, err := os.OpenFile(device, os.O_RDONLY|unix.O_NONBLOCK, 0) // or a drive waits for its medium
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

// findDevice is the one block device in a directory that has a file system. Those that others are built on are left
// out: the paths of a multipath disk show it, too.
func findDevice(dir, uuid string) (string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return "", err
	}
	var found, numbers []string
	for _, e := range entries {
		minor, _ := strconv.Atoi(strings.TrimPrefix(e.Name(), "drbd"))
		if e.Type() != fs.ModeDevice || isMirror(minor) { // which may be suspended
			continue
		}
		device := filepath.Join(dir, e.Name())
		number, err := deviceNumber(device)
		holders, _ := os.ReadDir("/sys/dev/block/" + number + "/holders")
		if err != nil || len(holders) > 0 || slices.Contains(numbers, number) {
			continue
		}
		if has, _ := readUUID(device); has == uuid { // one that cannot be read cannot be mounted
			found, numbers = append(found, device), append(numbers, number)
		}
	}
	switch len(found) {
	case 0:
		return "", fmt.Errorf("it does not see the disk: no device has the UUID %s", uuid)
	case 1:
		return found[0], nil
	}
	return "", fmt.Errorf("more than one device has the UUID %s: %s", uuid, strings.Join(found, ", "))
}

// checkUnused fails unless this kernel has no superblock of a device. A file system holds its device exclusively, in
// whatever namespace it is mounted or in none, until all is written: open(2), O_EXCL.
func checkUnused(device string) error {
	fd, err := unix.Open(device, unix.O_RDONLY|unix.O_EXCL|unix.O_CLOEXEC, 0)
	if errors.Is(err, unix.EBUSY) {
		return fmt.Errorf("%s is still mounted there; a program may have a large read-only file of it open, "+
			"or the disk in its mount namespace: %w", device, err)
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
	// The file system would believe what this kernel has cached of the device, as it does while anybody has that open.
	if err := errors.Join(unix.IoctlSetInt(int(f.Fd()), unix.BLKFLSBUF, 0), f.Close()); err != nil {
		return fmt.Errorf("drop the cache of %s: %w", device, err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	flags, data := proc.MountFlags(strings.Split(disk.Options, ","))
	if err := unix.Mount(device, dir, disk.Kind, flags, data); err != nil {
		return fmt.Errorf("mount %s: %w; `dmesg` may say why", device, err)
	}
	return nil
}

// describeDisk says how another node mounts what the role has at a directory, or why it cannot.
func describeDisk(dir, device string) (d api.SharedDisk, err error) {
	text, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return d, err
	}
	mounted := proc.Mounts(string(text))
	disk := topMount(mounted, dir)
	number, err := deviceNumber(device)
	if err != nil {
		return d, err
	}
	// Btrfs has a number of its own.
	if disk.Dev != number && disk.Kind != "btrfs" || !errors.Is(checkUnused(device), unix.EBUSY) {
		return d, fmt.Errorf("%s is not the device that was mounted any more", device)
	}
	if i := slices.IndexFunc(mounted, func(o proc.Mount) bool { return o.Dev == disk.Dev && o.Dir != dir }); i >= 0 {
		return d, fmt.Errorf("the machine itself has %s mounted at %s, too", device, mounted[i].Dir)
	}
	if !disk.Writable() {
		return d, errors.New("the disk has become read-only: see `dmesg` there")
	}
	if i := slices.IndexFunc(disk.Options, func(o string) bool { return strings.Contains(o, "=/dev/") }); i >= 0 {
		return d, fmt.Errorf("the option %s names a device, which another node may call otherwise", disk.Options[i])
	}
	d = api.SharedDisk{Kind: disk.Kind, Options: strings.Join(disk.Options, ",")}
	if d.UUID, err = readUUID(device); err == nil && d.UUID == "" {
		err = fmt.Errorf("the file system on %s has no UUID", device)
	}
	return d, err
}

// stampDisk marks the disk that is mounted at a directory: a copy of it has the same UUID. The mark is the time of
// access of the server's directory, which takes no room, and which no server changes. It syncs, so the pause of the
// move is shorter.
func stampDisk(dir string) (int32, error) {
	state, err := os.Open(filepath.Join(dir, rpc.StateDir))
	if err != nil {
		return 0, fmt.Errorf("its server has no state on the disk, which was full: %w", err)
	}
	defer func() { _ = state.Close() }()
	stamp := 1 + rand.Int32N(1<<30)
	err = unix.UtimesNano(state.Name(), []unix.Timespec{{Sec: int64(stamp)}, {Nsec: unix.UTIME_OMIT}})
	if err = errors.Join(err, unix.Syncfs(int(state.Fd()))); err != nil {
		return 0, fmt.Errorf("write to the disk: %w", err)
	}
	return stamp, nil
}

// checkStamp fails unless the disk has that mark, if one was made.
func checkStamp(dir string, stamp int32) error {
	var st unix.Stat_t
	err := unix.Lstat(filepath.Join(dir, rpc.StateDir), &st)
	if stamp != 0 && (err != nil || st.Atim.Sec != int64(stamp)) {
		return errors.New("its device with that UUID is a copy of the disk")
	}
	return nil
}

// hasErrors reports whether a kernel has noted errors in an ext2, ext3 or ext4: s_state in
// Documentation/filesystems/ext4/super.rst.
func hasErrors(device string) bool {
	const state, errorsDetected = 1024 + 0x3a, 2
	f, err := os.Open(device)
	if err != nil {
		return false // the mount says why
	}
	defer func() { _ = f.Close() }()
	_ = unix.IoctlSetInt(int(f.Fd()), unix.BLKFLSBUF, 0) // as in mountDevice, which tells of an error
	var b [2]byte
	_, err = f.ReadAt(b[:], state)
	return err == nil && binary.LittleEndian.Uint16(b[:])&errorsDetected != 0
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
