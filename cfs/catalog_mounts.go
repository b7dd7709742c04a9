package cfs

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

// mountsIn is what the registry has, and when that was written.
func mountsIn(view registry.View) (all []api.MountInfo, revision uint64, err error) {
	e, err := view.Get(api.KeyMounts)
	if err != nil {
		return nil, 0, nil //nolint:nilerr // there is none: the key is valid
	}
	if err := json.Unmarshal(e.Value, &all); err != nil {
		return nil, 0, fmt.Errorf("registry key %s: %w", api.KeyMounts, err)
	}
	return all, e.Mod, nil
}

func contains(list []api.MountInfo, dir string) bool {
	return slices.ContainsFunc(list, func(m api.MountInfo) bool { return m.Dir == dir })
}

func isRoot(m api.MountInfo) bool { return m.Dir == "/" }

func byDir(all []api.MountInfo) []api.MountInfo {
	return slices.SortedFunc(slices.Values(all), func(a, b api.MountInfo) int { return cmp.Compare(a.Dir, b.Dir) })
}

// mountOf is a disk that all have, as a client needs it.
func mountOf(info api.MountInfo) cfsd.Mount {
	m := cfsd.Mount{Node: info.Node, Dir: info.Dir, Shared: info.Shared, Number: info.Minor}
	if m.Name() != info.Source {
		m.Source = info.Source
	}
	if info.Move.Step != "" {
		m.To = info.Move.To
	}
	return m
}

// diskInfo is how the others mount a disk of this node.
func diskInfo(m cfsd.Mount) api.MountInfo {
	options := slices.DeleteFunc(strings.Split(m.Options, ","), func(o string) bool { return restrictions()[o] == 0 })
	return api.MountInfo{Dir: m.Dir, Kind: api.KindCFS, Source: m.Name(), Options: options, Node: m.Node,
		Shared: m.Shared, Minor: m.Number}
}

// sameDisk matches what the registry has of a file system. The name of one that has moved is given again to the next
// disk that its first server mounts there.
func sameDisk(m cfsd.Mount) func(api.MountInfo) bool {
	return func(info api.MountInfo) bool {
		return info.Dir == m.Dir && info.Source == m.Name() &&
			(info.Node == m.Node || m.Shared.UUID == "" || m.Shared.UUID == info.Shared.UUID)
	}
}

// restrictions is the options of a disk that count on all nodes.
func restrictions() map[string]uint64 {
	return map[string]uint64{"nosuid": unix.MOUNT_ATTR_NOSUID, "nodev": unix.MOUNT_ATTR_NODEV,
		"noexec": unix.MOUNT_ATTR_NOEXEC}
}
