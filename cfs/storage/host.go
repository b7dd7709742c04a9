package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/mounts"
	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// releaseTimeout is how long the kernel may take to release an unmounted disk.
const releaseTimeout = 2 * time.Second

// fsckTimeout limits the repair of a large disk.
const fsckTimeout = time.Hour

// diskHost implements moverHost with the registry, the cfs daemon and this machine's devices.
type diskHost struct {
	cluster  *cluster.Cluster
	catalog  *catalog.Store
	daemon   *cfsd.Control
	backends *backends
	checker  *moveChecker
	log      *slog.Logger
	writeMu  *sync.Mutex // serializes this node's registry writes for disks and mirrors
	blocked  sync.Map    // the names of the stalled disks on which a mover is blocked

	// inRoot makes a command run in the shared root. The caller closes its ExtraFiles.
	inRoot func(context.Context, *exec.Cmd) error
}

func (h *diskHost) write(ctx context.Context, was, now api.MountInfo) error {
	h.writeMu.Lock()
	defer h.writeMu.Unlock()
	all, revision, err := catalog.ReadMounts(h.cluster.Registry().Stale())
	if err != nil {
		return err
	}
	i := slices.IndexFunc(all, func(info api.MountInfo) bool { return reflect.DeepEqual(info, was) })
	if i < 0 {
		return errno.New(errno.Exists, "", 0, "%s was changed concurrently; try again", was.Dir)
	}
	all[i] = now
	return h.catalog.WriteMounts(ctx, all, revision)
}

func (h *diskHost) alive(n id.Node) bool { return h.cluster.Members().Load().Get(n).State.Alive() }

func (h *diskHost) serves(info api.MountInfo) bool {
	planned, _ := h.daemon.Plan().Mount(info.Source)
	return planned.Disk != ""
}

func (h *diskHost) find(ctx context.Context, info api.MountInfo, unused bool) (string, error) {
	return h.backends.forDisk(info).find(ctx, info, unused)
}

func (h *diskHost) serve(ctx context.Context, info api.MountInfo, device string) error {
	path := catalog.ToPlan(info).DiskPath()
	disk, err := daemonMount(path)
	if err == nil && disk.Dir == "" {
		if err = mounts.LinkDevice(info.Source, device); err == nil && info.Shared.Reserved() {
			err = h.repair(ctx, info, device)
		}
		if err == nil {
			err = mountDevice(device, path, info.Shared)
		}
		if err == nil {
			disk, err = daemonMount(path)
		}
	}
	if err == nil && info.Move.Step != "" {
		err = checkStamp(path, info.Move.Stamp)
	}
	if err != nil {
		return err
	}
	if err := h.daemon.Edit(info.Source, func(p *cfsd.Mount) {
		p.Disk, p.Dev, p.Options, p.Shared = path, disk.Dev, info.Shared.Options, info.Shared
	}); err != nil {
		cfsd.Detach(path) // the disk was unmounted clusterwide
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	return h.daemon.Follow(ctx, info.Source)
}

func (h *diskHost) release(ctx context.Context, info api.MountInfo) error {
	if err := stopServing(ctx, h.daemon, info); err != nil {
		return err
	}
	return h.backends.forDisk(info).yield(ctx, info)
}

// stopServing stops a disk's server and unmounts the disk.
func stopServing(ctx context.Context, daemon *cfsd.Control, info api.MountInfo) error {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	err := daemon.Edit(info.Source, func(p *cfsd.Mount) { p.Disk, p.Dev = "", "" })
	if err == nil {
		err = daemon.Follow(ctx, info.Source)
	}
	if err != nil {
		return fmt.Errorf("cannot stop the disk's server: %w", err)
	}
	return unmountDisk(ctx, info)
}

// unmountDisk unmounts a disk whose server has stopped, and waits until the kernel has released the device.
func unmountDisk(ctx context.Context, info api.MountInfo) error {
	path, link := catalog.ToPlan(info).DiskPath(), filepath.Join(mounts.DeviceDir, info.Source)
	device, err := os.Readlink(link)
	if errors.Is(err, fs.ErrNotExist) {
		if disk, readErr := daemonMount(path); readErr == nil && disk.Dir == "" {
			return nil // not mounted since the last release
		}
	}
	if err != nil {
		return err
	}
	cfsd.Detach(path)
	ctx, stop := context.WithTimeout(ctx, releaseTimeout)
	defer stop()
	for range retry.Until(ctx, time.Millisecond, releaseTimeout/20) {
		// A device that cannot be opened has disappeared or is not a mirror's primary. The next server fences it.
		if err = checkUnused(device); err == nil || info.Shared.Reserved() && !errors.Is(err, unix.EBUSY) {
			return os.RemoveAll(link)
		}
	}
	return cmp.Or(err, context.Cause(ctx))
}

func (h *diskHost) servers(info api.MountInfo) []id.Node {
	return catalog.ReadTable(h.cluster.Registry().Stale(), info.Dir).Servers
}

func (h *diskHost) hasData(info api.MountInfo, n id.Node) bool {
	return h.backends.forDisk(info).hasData(info, n)
}

func (h *diskHost) hasUnregisteredPath(info api.MountInfo) bool {
	if info.Shared.Mirrored() {
		return false
	}
	path := h.backends.shared.unregisteredPath(info)
	if path != "" {
		h.log.Info("mounting a disk again to register a new path", "op", "takeover", "dir", info.Dir, "path", path)
	}
	return path != ""
}

func (h *diskHost) describe(ctx context.Context, info api.MountInfo) (api.SharedDisk, error) {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	for _, n := range h.cluster.Members().Load().Nodes { // an older version would drop the epoch from the registry
		if n.State.Alive() && !n.Info.Witness && n.Node != h.cluster.Self() {
			if now, err := h.checker.ask(ctx, n.Node, api.MountInfo{Shared: api.SharedDisk{Tenure: 1}}); err != nil {
				return api.SharedDisk{}, err
			} else if !now.Shared.Reserved() {
				return api.SharedDisk{}, fmt.Errorf("node %d runs an earlier version of ssi", n.Node)
			}
		}
	}
	device, err := h.checker.describeServed(ctx, &info)
	if err == nil {
		table := catalog.ReadTable(h.cluster.Registry().Stale(), info.Dir)
		info.Shared.Serial, err = h.backends.forTable(table).serial(info.Dir, device)
	}
	return info.Shared, err
}

func (h *diskHost) claim(ctx context.Context, info api.MountInfo) error {
	device, err := os.Readlink(filepath.Join(mounts.DeviceDir, info.Source))
	if err != nil {
		return err
	}
	return h.backends.forDisk(info).claim(ctx, info, device)
}

func (h *diskHost) fence(ctx context.Context, info api.MountInfo, device string) error {
	return h.backends.forDisk(info).fence(ctx, info, device)
}

// repair runs the distribution's e2fsck if the disk has errors. Journal replay is left to the mount.
func (h *diskHost) repair(ctx context.Context, info api.MountInfo, device string) error {
	if !strings.HasPrefix(info.Shared.Kind, "ext") || !hasErrors(device) {
		return nil
	}
	h.log.Warn("running e2fsck on a disk with errors", "op", "takeover", "device", device)
	ctx, cancel := context.WithTimeout(ctx, fsckTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, e2fsck, "-p", device)
	corrected := 1 // exit status for corrected errors; see e2fsck(8)
	if info.Dir != "/" {
		// The hook subprocess also exits with 1 on failure, so the shell maps that status of e2fsck to 0.
		cmd, corrected = exec.CommandContext(ctx, "/bin/sh", "-c", e2fsck+` -p "$0" || [ $? = 1 ]`, device), 0
		if err := h.inRoot(ctx, cmd); err != nil {
			return err
		}
		defer func() { _ = cmd.ExtraFiles[0].Close() }()
	}
	if out, err := cmd.CombinedOutput(); err != nil && cmd.ProcessState.ExitCode() != corrected {
		message, _, _ := strings.Cut(strings.TrimSpace(string(out)), "\n")
		return fmt.Errorf("%s has errors; run e2fsck on this node; automatic repair failed: %.200s", device,
			cmp.Or(message, err.Error()))
	}
	return nil
}
