package config

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"unicode"

	"ssi/internal/id"
)

// MaxStorage is how many file systems a cluster can have beside its root.
const MaxStorage = 15

// The kinds of Storage.
const (
	StorageShared   = "shared"
	StorageMirror   = "mirror"
	StorageExternal = "external"
)

// Storage is a table [[storage]]: where the data of a file system are that outlives any node.
type Storage struct {
	Dir     string   `toml:"dir"` // where it is mounted
	Kind    string   `toml:"kind"`
	Servers []int    `toml:"servers"` // numbers of nodes, in the order in which they take it over
	Devices []string `toml:"devices"` // one for each server of a mirror; of a shared root, that of the first

	// Of a shared root whose servers log in by iSCSI, in place of Devices.
	Target     string   `toml:"target"`
	Portals    []string `toml:"portals"` // see ParsePortal
	LUN        int      `toml:"lun"`
	Initiators []string `toml:"initiators"` // the name of each server

	// Of StorageExternal, as in fstab(5).
	Source  string `toml:"source"`
	Type    string `toml:"type"`
	Options string `toml:"options"`
}

// IsRoot reports whether it is the table of the root.
func (s Storage) IsRoot() bool { return filepath.Clean(s.Dir) == "/" }

func (c Config) checkStorage() (path string, err error) {
	switch beside := slices.DeleteFunc(slices.Clone(c.Storage), Storage.IsRoot); {
	case len(beside) > MaxStorage:
		return "storage", fmt.Errorf("%d entries; at most %d are allowed", len(beside), MaxStorage)
	case len(c.Storage) > 0 && c.Root != RootCFS:
		return "storage[0]", errors.New(`must be in the ssi.toml that has root = "cfs"`)
	}
	for i, s := range c.Storage {
		if key, err := s.Check(c.Storage[:i]...); err != nil {
			return join(fmt.Sprintf("storage[%d]", i), key), err
		}
	}
	return "", nil
}

// Check says which key of a table is wrong, after some others.
func (s Storage) Check(before ...Storage) (key string, err error) {
	iscsiKey, iscsiErr := s.checkISCSI()
	return firstWrong(setting{"dir", s.checkDir(before)},
		setting{"kind", oneOf("kind", s.Kind, StorageShared, StorageMirror, StorageExternal)},
		setting{"servers", s.checkServers()}, setting{iscsiKey, iscsiErr}, setting{"devices", s.checkDevices()},
		setting{"source", s.checkField(s.Source, `"filer:/srv"`)}, setting{"type", s.checkType()},
		setting{"options", s.checkOptions()})
}

func (s Storage) checkDir(before []Storage) error {
	dir := filepath.Clean(s.Dir)
	switch {
	case slices.ContainsFunc(before, func(o Storage) bool { return filepath.Clean(o.Dir) == dir }):
		return fmt.Errorf("%s is listed twice", dir)
	case s.IsRoot() && s.Kind == StorageExternal:
		return errors.New(`an external root needs no table: set root = "nfs:SERVER:/PATH" or "ceph:MONITOR:/PATH"`)
	case s.IsRoot():
		return nil
	}
	return checkPath(strings.TrimRight(s.Dir, "/"))
}

func (s Storage) checkDevices() error {
	switch n := len(s.Devices); {
	case s.Kind == StorageMirror && n != 2:
		return errors.New(`name the disk of each server, such as ["/dev/disk/by-id/A", "/dev/disk/by-id/B"]`)
	case s.Target != "" && n != 0:
		return errors.New("not allowed with target; lun selects the disk")
	case s.Kind == StorageShared && s.IsRoot() && s.Target == "" && n != 1:
		return errors.New(`give the disk's path on the first server, such as ["/dev/disk/by-id/A"]`)
	case s.Kind != StorageMirror && !s.IsRoot() && n != 0:
		return errors.New("allowed only for a mirror or the root")
	}
	for _, device := range s.Devices {
		if !strings.HasPrefix(device, "/dev/") || filepath.Clean(device) != device {
			return fmt.Errorf("%q is not a device path in /dev", device)
		}
	}
	return nil
}

// checkField checks one of fstab(5); with an example it must be there.
func (s Storage) checkField(value, example string) error {
	switch {
	case s.Kind != StorageExternal && value != "":
		return errors.New(`requires kind = "external"`)
	case s.Kind == StorageExternal && value == "" && example != "":
		return fmt.Errorf("missing; write it as in fstab(5), for example %s", example)
	case strings.ContainsFunc(value, unicode.IsControl):
		return fmt.Errorf("%q has a control character", value)
	}
	return nil
}

func (s Storage) checkType() error {
	if err := s.checkField(s.Type, `"nfs"`); err != nil || s.Type == "" {
		return err
	}
	return oneOf("type", s.Type, "nfs", "nfs4", "ceph", "lustre", "beegfs", "cifs", "smb3")
}

func (s Storage) checkOptions() error {
	for option := range strings.SplitSeq(s.Options, ",") {
		if name, _, _ := strings.Cut(option, "="); name == "secret" || strings.HasPrefix(name, "pass") {
			return errors.New("all users can read mount options: put the secret in a file and use secretfile= or " +
				"credentials=")
		}
	}
	return s.checkField(s.Options, "")
}

func (s Storage) checkServers() error {
	for i, n := range s.Servers {
		if n < 1 || n > int(id.MaxNode) {
			return fmt.Errorf("%d is not a node number (1 to %d)", n, id.MaxNode)
		} else if slices.Contains(s.Servers[:i], n) {
			return fmt.Errorf("%d is listed twice", n)
		}
	}
	switch n := len(s.Servers); {
	case s.Kind == StorageExternal && n > 0:
		return errors.New("not allowed for an external file system")
	case s.Kind == StorageMirror && n != 2:
		return errors.New("name the two nodes that have its disks, such as [1, 2]")
	case s.Kind == StorageShared && n < 2:
		return errors.New("name two or more nodes that reach the disk, such as [2, 3]")
	}
	return nil
}
