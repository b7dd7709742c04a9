package cfs

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cfs/reserve"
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
	root, _ := placeIn(m.Cluster.Registry().Stale()) // enforce says what is wrong with it
	i := slices.IndexFunc(root.Storage, func(s api.Storage) bool {
		return s.Dir == info.Dir && s.Kind == api.StorageShared
	})
	if i < 0 {
		return nil
	}
	return root.Storage[i].Servers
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
		_, info.Shared.Serial, err = unitOf(device)
	}
	return info.Shared, err
}

func (m machine) claim(info api.MountInfo) error {
	device, err := os.Readlink(filepath.Join(deviceDir, info.Source))
	if err != nil {
		return err
	}
	return m.reserve(info.Shared, device, reserve.Keys.Claim)
}

func (m machine) fence(info api.MountInfo, device string) error {
	return m.reserve(info.Shared, device, func(k reserve.Keys, d reserve.Disk) error {
		return k.Take(d, info.Shared.Since, info.Shared.Tenure)
	})
}

// unreserve is for a disk that was unmounted for all.
func (r *Root) unreserve(m cfsd.Mount) error {
	if !m.Shared.Reserved() {
		return nil
	}
	device, err := os.Readlink(filepath.Join(deviceDir, m.Name()))
	if err != nil {
		return err
	}
	return r.reserve(m.Shared, device, func(k reserve.Keys, d reserve.Disk) error {
		return k.Leave(d, m.Shared.Tenure)
	})
}

// reserve gives commands to the disk that has the device of a file system.
func (r *Root) reserve(disk api.SharedDisk, device string, do func(reserve.Keys, reserve.Disk) error) error {
	unit, _, err := unitOf(device)
	if err != nil {
		return err
	}
	switch err = do(reserve.KeysOf(r.Cluster.Identity().ID, disk.UUID), reserve.Device(unit)); {
	case errors.Is(err, reserve.ErrHeld):
		return fmt.Errorf("%s: %w; `sg_persist -r %[1]s` or `nvme resv-report %[1]s` shows the key", unit, err)
	case errors.Is(err, reserve.ErrUnsupported):
		return fmt.Errorf("%s: %w, so nothing would keep a dead server from writing", unit, reserve.ErrUnsupported)
	case err != nil:
		return fmt.Errorf("reserve %s: %w", unit, err)
	}
	return nil
}

// unitOf is the whole disk of a device, which is what can be reserved, and the WWID of that, if it has one.
func unitOf(device string) (unit, serial string, err error) {
	number, err := deviceNumber(device)
	if err != nil {
		return "", "", err
	}
	dir, err := filepath.EvalSymlinks("/sys/dev/block/" + number)
	if err != nil {
		return "", "", err
	}
	return unitAt(dir, device)
}

// unitAt is unitOf by the directory of the device in sysfs.
func unitAt(dir, device string) (unit, serial string, err error) {
	unit = device
	if _, err := os.Stat(filepath.Join(dir, "partition")); err == nil {
		dir = filepath.Dir(dir)
		unit = filepath.Join("/dev", filepath.Base(dir))
		if all, _ := filepath.Glob(filepath.Join(dir, "*", "partition")); len(all) > 1 { // the pattern is valid
			return "", "", fmt.Errorf("%s has other partitions, and a reservation is for all of a disk", unit)
		}
	}
	for _, pattern := range []string{"wwid", "device/wwid", "slaves/*/wwid", "slaves/*/device/wwid"} {
		files, _ := filepath.Glob(filepath.Join(dir, pattern))
		for _, file := range files {
			if text, err := os.ReadFile(file); err == nil { // else it has none
				return unit, strings.Join(strings.Fields(string(text)), " "), nil
			}
		}
	}
	return unit, "", nil
}

// checkSerial fails for a copy of a disk, which has the same UUID.
func checkSerial(disk api.SharedDisk, device string) error {
	_, serial, err := unitOf(device)
	if err == nil && serial != disk.Serial {
		err = fmt.Errorf("%s is a copy of the disk: its WWID is %q, not %q", device, serial, disk.Serial)
	}
	return err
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
		return fmt.Errorf("%s has errors; run e2fsck on it here, which says: %.200s", device, cmp.Or(said, err.Error()))
	}
	return nil
}

// letGo unmounts the disks that others take over, for a machine that ends: their servers have ended.
func (r *Root) letGo(ctx context.Context) {
	all, _, _ := mountsIn(r.Cluster.Registry().Stale()) // then they are fenced
	for _, info := range all {
		if info.Node == r.Cluster.Self() && info.Shared.Reserved() {
			if err := unmountDisk(ctx, info); err != nil {
				r.Log.Warn("a disk is taken over while it is mounted", "op", "takeover", "dir", info.Dir, "err", err)
			}
		}
	}
}
