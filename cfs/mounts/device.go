package mounts

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/internal/api"
	"ssi/internal/whole"
)

// DeviceDir holds a link to the block device of each file system that this node serves by CFS. grub-probe(8) treats a
// mount's source as a device path, so it finds the device when run in this directory.
const DeviceDir = cfsd.DeviceDir

// LinkDevice creates the link in DeviceDir for a mount source.
func LinkDevice(source, device string) error {
	link := filepath.Join(DeviceDir, source)
	if now, _ := os.Readlink(link); now == device { // moves need the link to exist while the disk is mounted
		return nil
	}
	return errors.Join(os.MkdirAll(DeviceDir, 0o755), os.RemoveAll(link), os.Symlink(device, link))
}

// BlockDeviceNumber returns the MAJOR:MINOR of a block device.
func BlockDeviceNumber(path string) (string, error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}
	if st.Mode&unix.S_IFMT != unix.S_IFBLK {
		return "", fmt.Errorf("%s: %w", path, unix.ENOTBLK)
	}
	return fmt.Sprintf("%d:%d", unix.Major(st.Rdev), unix.Minor(st.Rdev)), nil
}

// deviceNumber returns Mount.Number for a disk that this node begins to serve. The node records its choice, because
// after a restart it may mount the disk before it can read the registry.
func (mt *Mounter) deviceNumber(m cfsd.Mount) (uint32, error) {
	all, _, err := catalog.ReadMounts(mt.Cluster.Registry().Stale())
	if err != nil {
		return 0, err
	}
	known := slices.Clone(mt.Daemon.Plan().Mounts)
	for _, info := range all {
		if info.Kind == api.KindCFS {
			known = append(known, catalog.ToPlan(info))
		}
	}
	return assignNumber(filepath.Join(mt.StateDir, "minor-"+m.Name()), m, known)
}

// assignNumber is Mount.FreeNumber, starting with the number in the file record, which it updates.
func assignNumber(record string, m cfsd.Mount, known []cfsd.Mount) (uint32, error) {
	text, err := os.ReadFile(record)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	last, _ := strconv.ParseUint(string(text), 10, 32) // 0 without a record
	m.Number = uint32(last)
	number := m.FreeNumber(known)
	if number == m.Number {
		return number, nil
	}
	return number, whole.Write(record, 0o644, strconv.AppendUint(nil, uint64(number), 10))
}
