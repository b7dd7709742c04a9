package dlm

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
	"ssi/internal/sys"
)

const (
	groupPrefix = "lvm_" // lvmlockd(8) has a lockspace for each volume group
	blockDir    = "/sys/dev/block"
)

// Volumes is the logical volumes of shared groups that are active here, as MAJOR:MINOR.
func (m *Manager) Volumes() []string {
	n, _ := m.look()
	return slices.Collect(maps.Keys(n.volumes(os.DirFS(blockDir))))
}

// volumes is their names in the device mapper, by their numbers. LVM joins group and volume by a hyphen, and doubles
// those within them.
func (n notes) volumes(block fs.FS) map[string]string {
	all := map[string]string{}
	files, _ := fs.Glob(block, "*/dm/name") // the pattern is valid
	for _, file := range files {
		name, _ := fs.ReadFile(block, file) // else it has gone
		group, _, _ := strings.Cut(strings.ReplaceAll(string(name), "--", "/"), "-")
		if n.Spaces[groupPrefix+strings.ReplaceAll(group, "/", "-")] != absent {
			all[path.Dir(path.Dir(file))] = strings.TrimSpace(string(name))
		}
	}
	return all
}

// deactivate removes them, which the kernel refuses while anything can write to one: only then may their locks go.
// Some are built on others, and a file system closes its volume a while after it was unmounted.
func deactivate(ctx context.Context, n notes) (failed error) {
	for range retry.Until(ctx, firstPause, firstPause) {
		failed = nil
		for _, name := range n.volumes(os.DirFS(blockDir)) {
			if err := removeVolume(name); err != nil {
				failed = fmt.Errorf("deactivate the shared volume %s: %w", name, err)
			}
		}
		if failed == nil {
			break
		}
	}
	return failed
}

func removeVolume(name string) error {
	f, err := os.Open("/dev/mapper/control")
	if err != nil {
		return err
	}
	request := unix.DmIoctl{Version: [3]uint32{unix.DM_VERSION_MAJOR}, Data_size: unix.SizeofDmIoctl}
	copy(request.Name[:], name)
	b, _ := binary.Append(nil, binary.NativeEndian, request) // the size is fixed
	_, err = sys.Ioctl(int(f.Fd()), unix.DM_DEV_REMOVE, b)
	return errors.Join(err, f.Close())
}
