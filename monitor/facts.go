package monitor

import (
	"cmp"
	"context"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/proc"
	"ssi/monitor/health"
)

// facts serves api.MethodFacts.
func (m *Monitor) facts(ctx context.Context, _ struct{}) (all api.Facts, _ error) {
	for _, a := range askAll[api.NodeFacts](ctx, m.Peers, Working(m.c.Status()), api.MethodFacts, nil) {
		if a.Reply.Node = a.Node; a.Err != nil {
			a.Reply = api.NodeFacts{Node: a.Node, Error: a.Err.Error(), Earlier: errno.Is(a.Err, errno.NotFound)}
		}
		all.Nodes = append(all.Nodes, a.Reply)
	}
	all.Failures, all.Round = m.watchServices().Failures, m.c.Round()
	return all, nil
}

func (m *Monitor) ownFacts(ctx context.Context, _ struct{}) (api.NodeFacts, error) {
	var mounts []api.CFSMount
	var wg sync.WaitGroup
	wg.Go(func() { mounts = m.cfs(ctx) })
	f, err := m.healthFacts(ctx)
	wg.Wait()
	f.CFS, f.Time = mounts, m.c.Status().Time
	return f, err
}

// healthFacts returns the facts of this node that the health model uses.
func (m *Monitor) healthFacts(ctx context.Context) (api.NodeFacts, error) {
	program := m.c.Program()

	ctx, cancel := context.WithTimeout(ctx, askTime*2/3) // the reply must arrive within askTime
	defer cancel()
	var uts unix.Utsname
	err := unix.Uname(&uts)
	f := api.NodeFacts{Program: program, Kernel: unix.ByteSliceToString(uts.Release[:]), Rack: m.c.Rack,
		Certificates: m.c.Certificates(), Lossy: m.paths.lossy()}
	var wg sync.WaitGroup
	wg.Go(func() { f.Unreachable = m.probe(ctx) })
	wg.Go(func() {
		var err error
		if f.Services, err = m.c.Services(ctx); err != nil {
			f.ServicesError = err.Error()
		}
	})
	f.Disks = m.disks()
	if report, err := api.ParseMachineReport(m.c.Machine()); err == nil { // else the model reports that it is missing
		f.Faults = health.Faults(report)
	}
	wg.Wait()
	return f, err
}

// cfs is the mounts of this node, with their servers where those are here.
func (m *Monitor) cfs(ctx context.Context) []api.CFSMount {
	ask := func(servers bool) ([]api.CFSMount, error) {
		ctx, cancel := context.WithTimeout(ctx, askTime/3)
		defer cancel()
		s, err := m.c.CFS(ctx, servers)
		return s.Mounts, err
	}
	mounts, _ := ask(false) // the status of the node tells of a role that does not answer
	own := func(f api.CFSMount) bool { return f.Node == m.c.Cluster.Self() }
	if slices.ContainsFunc(mounts, own) {
		if more, err := ask(true); err == nil {
			mounts = more
		}
	}
	for i := range mounts {
		if !own(mounts[i]) {
			mounts[i].Server = nil
		}
	}
	return mounts
}

// disks is the file systems that ssi writes to, and all on disks of this machine; each once.
func (m *Monitor) disks() (all []api.DiskUse) {
	dirs, served := []string{"/", m.c.StateDir, "/run"}, m.c.Served()
	mounts, _ := os.ReadFile("/proc/self/mountinfo") // else there are only those
	for _, mount := range proc.Mounts(string(mounts)) {
		if mount.Writable() && mount.Root == "/" &&
			slices.Contains([]string{"ext2", "ext3", "ext4", "xfs", "btrfs", "vfat"}, mount.Kind) {
			dirs = append(dirs, mount.Dir)
		}
	}
	seen := map[uint64]bool{}
	for _, dir := range dirs {
		var st unix.Stat_t
		var fs unix.Statfs_t
		if unix.Stat(dir, &st) != nil || seen[st.Dev] || unix.Statfs(dir, &fs) != nil || fs.Blocks == 0 ||
			fs.Flags&unix.ST_RDONLY != 0 {
			continue
		}
		seen[st.Dev] = true
		name, size := cmp.Or(served[dir], dir), uint64(fs.Bsize)
		if slices.ContainsFunc(all, func(d api.DiskUse) bool { return d.Dir == name }) {
			name += " (shared)"
		}
		all = append(all, api.DiskUse{Dir: name, Bytes: (fs.Blocks - fs.Bfree + fs.Bavail) * size,
			FreeBytes: fs.Bavail * size, Inodes: fs.Files, FreeInodes: fs.Ffree})
	}
	return all
}
