package lab

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/cfs"
)

// Names in the supervisor's own root, if the nodes have one root.
const (
	distroDir = "/base" // Options.Root
	oneDir    = "/one"  // its writable layer, and both together
)

// layOneRoot makes the root of all nodes, once in the life of a lab.
func (s *supervisor) layOneRoot() error {
	disk, root := filepath.Join(oneDir, "disk"), filepath.Join(oneDir, "root")
	if err := errors.Join(os.MkdirAll(disk, 0o755), os.MkdirAll(root, 0o755)); err != nil {
		return fmt.Errorf("lab: %w", err)
	}
	if err := mountFS("tmpfs", disk, unix.MS_NOSUID, "mode=755,size="+strconv.FormatInt(s.opts.Disk, 10)); err != nil {
		return err
	}
	if err := layer(disk, "root", distroDir, root); err != nil {
		return err
	}
	for _, name := range []string{s.host.ssi, "/etc/hostname"} { // each node has its own there
		f, err := os.OpenFile(filepath.Join(root, name), os.O_CREATE|os.O_RDONLY, 0o755)
		if err != nil {
			return fmt.Errorf("lab: %w", err)
		}
		_ = f.Close()
	}
	return nil
}

// joinRoot makes the root of all nodes that of this node. What each node has for itself lies on its disk, or in the
// root as it does on machines.
func (m *machine) joinRoot(disk, root string) error {
	if err := m.s.oneRoot(); err != nil {
		return err
	}
	if err := bind(filepath.Join(oneDir, "root"), root); err != nil {
		return err
	}
	own := filepath.Join(disk, "own")
	for name, mode := range map[string]os.FileMode{configDir: 0o755, stateDir: 0o700, "/sbin": 0o755} {
		if err := errors.Join(os.MkdirAll(filepath.Join(own, name), 0o755),
			os.Chmod(filepath.Join(own, name), mode)); err != nil {
			return fmt.Errorf("lab: %w", err)
		}
	}
	ssi := filepath.Join(own, "/sbin/ssi")
	if err := errors.Join(os.WriteFile(filepath.Join(own, "/etc/hostname"), []byte(Host(m.n)+"\n"), 0o644),
		os.WriteFile(ssi, nil, 0o755)); err != nil {
		return fmt.Errorf("lab: %w", err)
	}
	if err := bind(formerPath, ssi); err != nil {
		return err
	}
	if err := cfs.PlaceAll(root, m.n, own); err != nil {
		return fmt.Errorf("lab: %w", err)
	}
	return nil
}
