package catalog

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cluster/registry"
	"ssi/internal/api"
)

// ReadMounts returns the clusterwide mounts and the revision at which they were written.
func ReadMounts(view registry.View) (all []api.MountInfo, revision uint64, err error) {
	e, err := view.Get(api.KeyMounts)
	if err != nil {
		return nil, 0, nil //nolint:nilerr // the key is valid, so it is absent
	}
	if err := json.Unmarshal(e.Value, &all); err != nil {
		return nil, 0, fmt.Errorf("registry key %s: %w", api.KeyMounts, err)
	}
	return all, e.Mod, nil
}

// HasDir reports whether list has a mount at dir.
func HasDir(list []api.MountInfo, dir string) bool {
	return slices.ContainsFunc(list, func(m api.MountInfo) bool { return m.Dir == dir })
}

// IsRoot reports whether m is mounted at /.
func IsRoot(m api.MountInfo) bool { return m.Dir == "/" }

// SortedByDir returns a sorted copy of all, in which each mount precedes the mounts below it.
func SortedByDir(all []api.MountInfo) []api.MountInfo {
	return slices.SortedFunc(slices.Values(all), func(a, b api.MountInfo) int { return cmp.Compare(a.Dir, b.Dir) })
}

// ToPlan converts a disk's registry entry to the plan entry of a CFS client.
func ToPlan(info api.MountInfo) cfsd.Mount {
	m := cfsd.Mount{Node: info.Node, Dir: info.Dir, Shared: info.Shared, Number: info.Minor}
	if m.Name() != info.Source {
		m.Source = info.Source
	}
	if info.Move.Step != "" {
		m.To = info.Move.To
	}
	return m
}

// FromPlan returns the registry entry by which other nodes mount a disk that this node serves.
func FromPlan(m cfsd.Mount) api.MountInfo {
	options := slices.DeleteFunc(strings.Split(m.Options, ","), func(o string) bool { return Restrictions()[o] == 0 })
	return api.MountInfo{Dir: m.Dir, Kind: api.KindCFS, Source: m.Name(), Options: options, Node: m.Node,
		Shared: m.Shared, Minor: m.Number}
}

// SameDisk returns a predicate that matches the registry entry of m. The name alone is not enough: after a disk has
// moved, its first server reuses the name for the next disk that it mounts at the same directory.
func SameDisk(m cfsd.Mount) func(api.MountInfo) bool {
	return func(info api.MountInfo) bool {
		return info.Dir == m.Dir && info.Source == m.Name() &&
			(info.Node == m.Node || m.Shared.UUID == "" || m.Shared.UUID == info.Shared.UUID)
	}
}

// Restrictions maps the mount options that apply on all nodes to their mount_setattr(2) flags.
func Restrictions() map[string]uint64 {
	return map[string]uint64{"nosuid": unix.MOUNT_ATTR_NOSUID, "nodev": unix.MOUNT_ATTR_NODEV,
		"noexec": unix.MOUNT_ATTR_NOEXEC}
}
