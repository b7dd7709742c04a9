package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/stall"
	"ssi/cfs/internal/supervise"
	"ssi/cfs/mounts"
	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// hangTimeout is how long a disk may complete no request before it is handed over. It is the kernel's default timeout
// for SCSI and NVMe commands.
const hangTimeout = 30 * time.Second

const stallAdvice = "check the disk and its connection; see `dmesg` on that node"

// methodMounted calls stillMounted on another node.
const methodMounted = "cfs.StillMounted"

// watchStalls reports the served disks that do not respond, and gives up those that hang, until ctx ends.
func (mr *moveRunner) watchStalls(ctx context.Context) {
	for retry.Pause(ctx, pollInterval) == nil && !supervise.HandoverEnded() {
		mr.problems.set("disks", mr.checkStalls(ctx), stallAdvice)
	}
}

func (mr *moveRunner) checkStalls(ctx context.Context) (all error) {
	served := slices.DeleteFunc(slices.Clone(mr.daemon.Plan().Mounts), func(m cfsd.Mount) bool { return m.Disk == "" })
	if len(served) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, supervise.HangTimeout)
	defer cancel()
	troubles, _ := mr.daemon.Troubles(ctx) // the supervisor reports errors
	for _, m := range served {
		silent, stalled := troubles.Stalled[m.Name()]
		if !stalled || m.Shared.Mirrored() { // each leg watches its own disk
			continue
		}
		all = errors.Join(all, fmt.Errorf("%s: %s", m.Dir, cfsd.StalledMessage))
		if silent >= hangTimeout {
			all = errors.Join(all, mr.abandon(ctx, m))
		}
	}
	return all
}

// abandon silences the server of a hung disk if another node can fence it. The mover then treats the disk as lost: it
// fails to mount it again, and passes it on.
func (mr *moveRunner) abandon(ctx context.Context, m cfsd.Mount) error {
	if !m.Shared.Reserved() || !mr.cluster.Serving().Load().OK ||
		len(successorsOf(mr.cluster.Self(), mr.host, catalog.FromPlan(m))) == 0 {
		return errors.New("programs wait, because no other server is available")
	}
	if m.Disk != "" {
		mr.host.log.Warn("handing over a disk that hangs", "op", "takeover", "dir", m.Dir)
	}
	return mr.daemon.Mute(ctx, m.Name())
}

// watchStep runs a mover's step, and passes the disk on if it hangs meanwhile. The cfs daemon does not watch a disk
// that is being mounted or unmounted.
func (mr *moveRunner) watchStep(ctx context.Context, name string, step func()) {
	standIn := newMover(mr.cluster.Self(), mr.host, time.Now)
	report := func(silent time.Duration) {
		if silent < stall.Threshold {
			mr.problems.set("step "+name, nil, "")
			return
		}
		mr.host.blocked.Store(name, true)
		info, _ := mr.host.plannedDisk(name)
		var err error
		if silent >= hangTimeout && info.Node == mr.cluster.Self() {
			ctx, cancel := context.WithTimeout(ctx, setupTimeout)
			defer cancel()
			if err = mr.abandon(ctx, catalog.ToPlan(info)); err == nil {
				err = standIn.stepBlocked(ctx, info)
			}
		}
		err = errors.Join(fmt.Errorf("%s: %s", cmp.Or(info.Dir, name), cfsd.StalledMessage), err)
		mr.problems.set("step "+name, err, stallAdvice)
	}
	defer mr.host.blocked.Delete(name) // until then, a step that was blocked may still write
	var wg sync.WaitGroup
	defer wg.Wait()
	ended := make(chan struct{})
	defer close(ended)
	wg.Go(func() { stall.Watch(ctx, ended, func() stall.Sample { return mr.host.sample(name) }, report) })
	step()
}

// sample examines the disk of the named file system, unless it is a mirror, whose legs watch their own disks.
func (h *diskHost) sample(name string) stall.Sample {
	info, _ := h.plannedDisk(name)
	if info.Shared.Mirrored() {
		return stall.Sample{}
	}
	device, err := os.Readlink(filepath.Join(mounts.DeviceDir, name))
	if err != nil && info.Shared.Serial != "" { // the mover has yet to mount it
		if all, _ := candidates(info.Shared); len(all) > 0 { // the mover reports errors
			device = all[0]
		}
	}
	s := stall.Read(stall.Number(device))
	s.Probe = device
	return s
}

// releaseAbandoned unmounts a disk that another node took over while it hung here.
func (h *diskHost) releaseAbandoned(ctx context.Context, info api.MountInfo) error {
	if info.Node == h.cluster.Self() || info.Move.Step != "" || !info.Shared.Reserved() || info.Shared.Mirrored() {
		return nil
	}
	if !stillMounted(info.Source) {
		return nil
	}
	return h.release(ctx, info)
}

// stillMounted reports whether this node has yet to unmount the disk of the named file system.
func stillMounted(name string) bool {
	if _, err := os.Lstat(filepath.Join(mounts.DeviceDir, name)); err != nil { // cheaper than the mount table
		return false
	}
	disk, err := daemonMount(cfsd.Mount{Source: name}.DiskPath())
	return err != nil || disk.Dir != ""
}

func (h *diskHost) serveMounted(_ context.Context, name string) (bool, error) {
	_, blocked := h.blocked.Load(name) // the mount table omits a disk that is being mounted or unmounted
	return blocked || stillMounted(name), nil
}

// checkUnmounted returns an error if another member may still have a disk mounted from an earlier epoch. Only the
// reservation stops the writes of such a mount.
func (h *diskHost) checkUnmounted(disk cfsd.Mount) error {
	if disk.Shared.Tenure <= 1 || disk.Shared.Mirrored() {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), setupTimeout)
	defer cancel()
	for _, n := range h.cluster.Members().Load().Nodes {
		if n.Node == h.cluster.Self() || n.Info.Witness {
			continue
		}
		if h.mayHaveMounted(ctx, n.Node, disk.Name()) {
			return fmt.Errorf("node %d may still have the disk mounted", n.Node)
		}
	}
	return nil
}

// mayHaveMounted asks node n until it answers or leaves the cluster.
func (h *diskHost) mayHaveMounted(ctx context.Context, n id.Node, name string) bool {
	for range retry.Until(ctx, pollInterval/20, pollInterval) {
		mounted, err := ics.CallJSON[bool](ctx, h.cluster.Transport(), n, methodMounted, name)
		if err == nil || errno.Is(err, errno.NotFound) || !h.alive(n) { // earlier versions abandon no disks
			return mounted
		}
	}
	return true
}
