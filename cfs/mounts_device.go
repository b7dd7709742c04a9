package cfs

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
	"ssi/internal/api"
	"ssi/internal/whole"
)

// deviceDir has a link to its disk for each CFS that this node serves. grub-probe(8) takes the source of a mount for
// the path of a device, and finds it if that is its working directory.
const deviceDir = "/run/ssi/disks"

// showDevice makes a link in deviceDir.
func showDevice(source, device string) error {
	link := filepath.Join(deviceDir, source)
	if now, _ := os.Readlink(link); now == device { // a move trusts that it is there while the disk is mounted
		return nil
	}
	return errors.Join(os.MkdirAll(deviceDir, 0o755), os.RemoveAll(link), os.Symlink(device, link))
}

// deviceNumber is that of a block device.
func deviceNumber(path string) (string, error) {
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
func (r *Root) deviceNumber(m cfsd.Mount) (uint32, error) {
	all, _, err := mountsIn(r.Cluster.Registry().Stale())
	if err != nil {
		return 0, err
	}
	known := slices.Clone(r.Role.Plan().Mounts)
	for _, info := range all {
		if info.Kind == api.KindCFS {
			known = append(known, mountOf(info))
		}
	}
	return assignNumber(filepath.Join(r.StateDir, "minor-"+m.Name()), m, known)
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
