package cfs

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/id"
)

// storageOf is the tables of ssi.toml as all nodes get them.
func storageOf(tables []config.Storage) (all []api.Storage) {
	for _, t := range tables {
		s := api.Storage{Dir: filepath.Clean(t.Dir), Kind: t.Kind, Devices: t.Devices, Source: t.Source, Type: t.Type,
			Options: t.Options}
		for _, n := range t.Servers {
			s.Servers = append(s.Servers, id.Node(n))
		}
		all = append(all, s)
	}
	return all
}

func (m machine) servers(info api.MountInfo) []id.Node {
	return tableIn(m.Cluster.Registry().Stale(), info.Dir).Servers
}

func (m machine) holds(info api.MountInfo, n id.Node) bool {
	return m.storageUnder(info).holds(info, n)
}

func (m machine) describe(ctx context.Context, info api.MountInfo) (api.SharedDisk, error) {
	ctx, cancel := context.WithTimeout(ctx, openTime)
	defer cancel()
	for _, n := range m.Cluster.Members().Load().Nodes { // one that rewrites the mounts would drop the tenure
		if n.State.Alive() && !n.Info.Witness && n.Node != m.Cluster.Self() {
			if now, err := m.check(ctx, n.Node, api.MountInfo{Shared: api.SharedDisk{Tenure: 1}}); err != nil {
				return api.SharedDisk{}, err
			} else if !now.Shared.Reserved() {
				return api.SharedDisk{}, fmt.Errorf("node %d runs an earlier version of ssi", n.Node)
			}
		}
	}
	device, err := m.describeServed(ctx, &info)
	if err == nil {
		table := tableIn(m.Cluster.Registry().Stale(), info.Dir)
		info.Shared.Serial, err = m.storageFor(table).serial(info.Dir, device)
	}
	return info.Shared, err
}

func (m machine) claim(ctx context.Context, info api.MountInfo) error {
	device, err := os.Readlink(filepath.Join(deviceDir, info.Source))
	if err != nil {
		return err
	}
	return m.storageUnder(info).claim(ctx, info, device)
}

func (m machine) fence(ctx context.Context, info api.MountInfo, device string) error {
	return m.storageUnder(info).fence(ctx, info, device)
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

// repair runs the distribution's e2fsck, if a disk needs that. A journal is replayed by the mount.
func (r *Root) repair(ctx context.Context, info api.MountInfo, device string) error {
	if !strings.HasPrefix(info.Shared.Kind, "ext") || !hasErrors(device) {
		return nil
	}
	r.Log.Warn("a disk has errors, and is checked", "op", "takeover", "device", device)
	ctx, cancel := context.WithTimeout(ctx, lineTime)
	defer cancel()
	cmd := exec.CommandContext(ctx, e2fsck, "-p", device)
	corrected := 1 // the status: e2fsck(8)
	if info.Dir != "/" {
		// The role that enters the root has that status if it fails.
		cmd, corrected = exec.CommandContext(ctx, "/bin/sh", "-c", e2fsck+` -p "$0" || [ $? = 1 ]`, device), 0
		if err := r.HookInRoot(ctx, cmd); err != nil {
			return err
		}
		defer func() { _ = cmd.ExtraFiles[0].Close() }()
	}
	if out, err := cmd.CombinedOutput(); err != nil && cmd.ProcessState.ExitCode() != corrected {
		said, _, _ := strings.Cut(strings.TrimSpace(string(out)), "\n")
		return fmt.Errorf("%s has errors; run e2fsck on it here, which says: %.200s", device,
			cmp.Or(said, err.Error()))
	}
	return nil
}

// letGo unmounts the disks that others take over, for a machine that ends: their servers have ended.
func (r *Root) letGo(ctx context.Context) {
	r.dropLegs(ctx, func() { r.unmountFenced(ctx) })
}

func (r *Root) unmountFenced(ctx context.Context) {
	all, _, _ := mountsIn(r.Cluster.Registry().Stale()) // then they are fenced
	for _, info := range all {
		if info.Node == r.Cluster.Self() && info.Shared.Reserved() {
			if err := unmountDisk(ctx, info); err != nil {
				r.Log.Warn("a disk is taken over while it is mounted", "op", "takeover", "dir", info.Dir, "err", err)
			}
		}
	}
}
