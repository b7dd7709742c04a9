package cfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// freeTime is how long the kernel may take to let go of a disk that was unmounted.
const freeTime = 2 * time.Second

// machine is the site of a real mover.
type machine struct{ *Root }

func (m machine) write(ctx context.Context, was, now api.MountInfo) error {
	m.storing.writing.Lock()
	defer m.storing.writing.Unlock()
	all, revision, err := mountsIn(m.Cluster.Registry().Stale())
	if err != nil {
		return err
	}
	i := slices.IndexFunc(all, func(info api.MountInfo) bool { return reflect.DeepEqual(info, was) })
	if i < 0 {
		return errno.New(errno.Exists, "", 0, "%s has changed meanwhile; try again", was.Dir)
	}
	all[i] = now
	return m.shareMounts(ctx, all, revision)
}

func (m machine) alive(n id.Node) bool { return m.Cluster.Members().Load().Get(n).State.Alive() }

func (m machine) serves(info api.MountInfo) bool {
	planned, _ := m.Role.Plan().Mount(info.Source)
	return planned.Disk != ""
}

func (m machine) find(ctx context.Context, info api.MountInfo, unused bool) (string, error) {
	return m.storageUnder(info).find(ctx, info, unused)
}

func (m machine) serve(ctx context.Context, info api.MountInfo, device string) error {
	path := mountOf(info).DiskPath()
	disk, err := ownMount(path)
	if err == nil && disk.Dir == "" {
		if err = showDevice(info.Source, device); err == nil && info.Shared.Reserved() {
			err = m.repair(ctx, info, device)
		}
		if err == nil {
			err = mountDevice(device, path, info.Shared)
		}
		if err == nil {
			disk, err = ownMount(path)
		}
	}
	if err == nil && info.Move.Step != "" {
		err = checkStamp(path, info.Move.Stamp)
	}
	if err != nil {
		return err
	}
	if err := m.Role.Edit(info.Source, func(p *cfsd.Mount) {
		p.Disk, p.Dev, p.Options, p.Shared = path, disk.Dev, info.Shared.Options, info.Shared
	}); err != nil {
		cfsd.Detach(path) // somebody has unmounted it for all
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, openTime)
	defer cancel()
	return m.Role.Follow(ctx, info.Source)
}

func (m machine) release(ctx context.Context, info api.MountInfo) error {
	if err := m.unserve(ctx, info); err != nil {
		return err
	}
	return m.storageUnder(info).yield(ctx, info)
}

// unserve ends the server of a disk, and unmounts that.
func (m machine) unserve(ctx context.Context, info api.MountInfo) error {
	ctx, cancel := context.WithTimeout(ctx, openTime)
	defer cancel()
	err := m.Role.Edit(info.Source, func(p *cfsd.Mount) { p.Disk, p.Dev = "", "" })
	if err == nil {
		err = m.Role.Follow(ctx, info.Source)
	}
	if err != nil {
		return fmt.Errorf("its server does not end: %w", err)
	}
	return unmountDisk(ctx, info)
}

// unmountDisk returns when this kernel has let go of a disk whose server has ended.
func unmountDisk(ctx context.Context, info api.MountInfo) error {
	path, link := mountOf(info).DiskPath(), filepath.Join(deviceDir, info.Source)
	device, err := os.Readlink(link)
	if errors.Is(err, fs.ErrNotExist) {
		if disk, unread := ownMount(path); unread == nil && disk.Dir == "" {
			return nil // it was not mounted since it was last known to be free
		}
	}
	if err != nil {
		return err
	}
	cfsd.Detach(path)
	ctx, stop := context.WithTimeout(ctx, freeTime)
	defer stop()
	for range retry.Until(ctx, time.Millisecond, freeTime/20) {
		// A device that cannot be opened is gone, or is no primary of a mirror. The next server fences it.
		if err = checkUnused(device); err == nil || info.Shared.Reserved() && !errors.Is(err, unix.EBUSY) {
			return os.RemoveAll(link)
		}
	}
	return cmp.Or(err, context.Cause(ctx))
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
