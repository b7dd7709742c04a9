package cfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/kernelnet"
	"ssi/cfs/internal/supervise"
	"ssi/cfs/mounts"
	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/retry"
	"ssi/internal/whole"
)

const (
	// mountDir is where the shared root is mounted before it becomes the root.
	mountDir = "/newroot"
	// slowMountDelay is how long mounting the root may take before the wait is reported.
	slowMountDelay = 20 * time.Second
)

// importer mounts the shared root on a machine that does not export its own.
type importer struct {
	cluster    *cluster.Cluster
	supervisor *supervise.Supervisor
	network    *kernelnet.Network
	users      *mounts.Namespace
	mounter    *mounts.Mounter
	modules    *mounts.Modules
	status     *reporter
	log        *slog.Logger

	container bool // the node shares its kernel with a host

	load            func(module string) error   // loads a kernel module from the machine's own root
	loadDiskDrivers func()                      // Config.Disks
	awaitLocks      func(context.Context) error // Config.Locks
	declareLogin    func() error                // see storage.Manager.DeclareLogin
	restartSpawn    func() error                // Config.Renew
	settle          func()                      // starts deferred boot work, such as loading disk drivers
	entered         func()                      // called once user processes run in the shared root
}

// run waits for a shared root and makes it the root of user processes.
func (im *importer) run(ctx context.Context) error {
	root, err := im.await(ctx)
	if err != nil {
		return err
	}
	if slices.Contains(catalog.RootTable(root.Storage).Servers, im.cluster.Self()) {
		im.loadDiskDrivers()
		if err := im.declareLogin(); err != nil {
			return err
		}
	}
	im.status.set("is mounting the root from "+root.Source(), nil, "")
	mounted, err := im.users.Mounts(ctx)
	if err == nil {
		err = mounts.CheckRootUnchanged(mounted, root)
	}
	if err != nil {
		return err
	}
	switch {
	case root.CFS:
	case im.container:
		err = errors.New("a container can mount a shared root only by CFS")
	case root.Device != "":
		var path string
		if path, err = im.prepareGFS2(ctx, root.Device); err == nil {
			root.Device = path
		}
	default:
		err = im.prepareNetworkRoot(ctx, root)
	}
	if err != nil {
		return importError(root, err)
	}
	slow := time.AfterFunc(slowMountDelay, func() {
		why := "the server does not answer yet"
		if root.Device != "" {
			why = "the disk, or a node that has it mounted, does not answer yet"
		}
		im.status.set("", importError(root, errors.New(why)), "ssi keeps waiting")
	})
	_, rooted := mounts.Rooted()
	switched := root.CFS && !rooted // an earlier daemon may have exited partway through
	if mounts.Root(mounted).Kind != api.KindCFS {
		err = im.users.Do(ctx, func() (err error) {
			switched, err = im.enter(ctx, root)
			return err
		})
	}
	slow.Stop()
	if err == nil && switched {
		err = im.restartSpawn()
	}
	if err == nil && (!root.Outside || root.CFS) {
		err = installBootTools(root)
	}
	if err == nil {
		if merr := im.modules.InstallHelper(ctx); merr != nil {
			im.log.Warn("the kernel cannot load modules from the shared root", "op", "root", "err", merr)
		}
		err = whole.Write(api.RootMark, 0o644, []byte(strconv.FormatBool(root.Services)))
	}
	if err != nil {
		return importError(root, err)
	}
	im.status.set("has its root from "+root.Source(), nil, "")
	im.mounter.Guards.Update(ctx)
	im.entered()
	return nil
}

// prepareNetworkRoot loads the modules for an NFS or Ceph root, and waits for the tunnel if the root uses it.
func (im *importer) prepareNetworkRoot(ctx context.Context, root catalog.Location) error {
	modules := []string{"nfsv4"}
	if root.Ceph {
		modules = cephModules()
	}
	for _, m := range modules {
		if err := im.load(m); err != nil {
			return err
		}
	}
	if root.Tunnel {
		if err := im.network.AwaitPeer(ctx, im.cluster.Identity().ID, root.Node); err != nil {
			return err
		}
	}
	return nil
}

// importError explains that users lack the shared root.
func importError(p catalog.Location, why error) error {
	return fmt.Errorf("cannot mount the root from %s, so users have a root in memory: %w", p.Source(), why)
}

// await waits until a root is published and, if a node exports it, until that node is UP or drained.
func (im *importer) await(ctx context.Context) (catalog.Location, error) {
	for {
		_, written := im.cluster.Revision().Get()
		view, changed := im.cluster.Members().Get()
		p, err := catalog.ReadRoot(im.cluster.Registry().Stale())
		all, _, _ := catalog.ReadMounts(im.cluster.Registry().Stale()) // the enforcer reports errors
		if p.OnStorage() && !catalog.HasDir(all, "/") {
			im.status.set("waits for the first server to create the root; "+
				"that node needs the [[storage]] table in ssi.toml", nil, "")
		} else if err != nil || p.Node != 0 && (p.Outside || view.Get(p.Node).State.Running()) {
			return p, err
		}
		if p.Node == 0 && view.Get(im.cluster.Self()).State.Running() {
			im.settle()
		}
		select {
		case <-written:
		case <-changed:
		case <-ctx.Done():
			return p, context.Cause(ctx)
		}
	}
}

// enter mounts the root and makes it the root of this mount namespace. switched is false if it already was. enter must
// not rely on /proc, which is the clusterwide one on the calling thread.
func (im *importer) enter(ctx context.Context, p catalog.Location) (switched bool, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs("/", &st); err != nil || st.Type == unix.NFS_SUPER_MAGIC || st.Type == cephMagic ||
		st.Type == mounts.GFS2Magic {
		return false, err
	}
	if err := os.MkdirAll(mountDir, 0o700); err != nil {
		return false, err
	}
	if err := im.mount(ctx, p); err != nil {
		return false, err
	}
	defer func() {
		if err != nil {
			_ = unix.Unmount(mountDir, unix.MNT_DETACH)
		}
	}()
	if p.Outside && !p.CFS {
		if err := mounts.Claim(mountDir, im.cluster.Identity().ID, im.cluster.Identity().Name); err != nil {
			return false, err
		}
	}
	name, err := os.Hostname()
	if err == nil {
		err = os.WriteFile("/etc/hostname", []byte(name+"\n"), 0o644) // mounted over the shared file below
	}
	if err != nil {
		return false, err
	}
	if !p.Outside {
		if err := mounts.BindServerPaths(mountDir, p.Node, p.LocalFiles); err != nil {
			return false, err
		}
	}
	if err := mounts.MountLocalPaths(mountDir, im.cluster.Self(), "/", p.LocalFiles...); err != nil {
		return false, err
	}
	if p.CFS {
		if err := mounts.MountSharedTmp(mountDir); err != nil {
			return false, err
		}
	}
	return true, mounts.SwitchRoot(mountDir)
}

// mount mounts the root at mountDir and checks that it is usable.
func (im *importer) mount(ctx context.Context, p catalog.Location) (err error) {
	if p.CFS {
		return im.mountCFS(ctx, p)
	}
	if p.Device != "" {
		return mountGFS2(p.Device)
	}
	if p.Ceph {
		return im.mountCeph(p)
	}
	own, err := im.network.OwnAddr(p.Tunnel)
	if err != nil {
		return err
	}
	// The kernel cannot read from NFS-Ganesha 4 with NFS 4.2.
	for _, version := range []string{"4.2", "4.1"} {
		options := fmt.Sprintf("%s,clientaddr=%s", mounts.NFSOptions(version, p.Hosts[0]), own)
		if err = unix.Mount(p.Source(), mountDir, "nfs", 0, options); err != nil {
			err = explainMountError(err)
		} else if err = mounts.CheckUsable(mountDir); err == nil {
			return nil
		} else {
			_ = unix.Unmount(mountDir, unix.MNT_DETACH)
		}
		if !errors.Is(err, unix.EIO) && !errors.Is(err, unix.EPROTONOSUPPORT) {
			return err
		}
	}
	return err
}

// explainMountError explains an error from mounting an NFS or Ceph root.
func explainMountError(err error) error {
	switch {
	case errors.Is(err, unix.ENOENT):
		return fmt.Errorf("the server has no such directory: %w", err)
	case errors.Is(err, unix.EACCES), errors.Is(err, unix.EPERM):
		return fmt.Errorf("the server denied access: %w; export the root to this node with no_root_squash",
			err)
	case errors.Is(err, unix.ETIMEDOUT), errors.Is(err, unix.ECONNREFUSED), errors.Is(err, unix.EHOSTUNREACH),
		errors.Is(err, unix.ENETUNREACH):
		return fmt.Errorf("the server does not answer: %w", err)
	}
	return fmt.Errorf("mount: %w", err)
}

// mountCFS mounts a CFS root at mountDir, together with its server's disks.
func (im *importer) mountCFS(ctx context.Context, p catalog.Location) error {
	root := cfsd.Mount{Node: p.Node, Dir: "/"}
	all, _, err := catalog.ReadMounts(im.cluster.Registry().Stale())
	if i := slices.IndexFunc(all, catalog.IsRoot); p.OnStorage() && i >= 0 {
		err = cmp.Or(err, im.mounter.Remove(root)) // left by an earlier daemon
		root, all = catalog.ToPlan(all[i]), nil
	} else {
		defer im.abortOnChange(ctx, root)()
	}
	if err := im.mounter.Mount(ctx, root, mountDir, nil, 0); err != nil {
		return err
	}
	for _, m := range catalog.SortedByDir(all) {
		// A disk below another node's mount is left to the enforcer.
		inside := func(o api.MountInfo) bool { return o.Node != p.Node && mounts.AtOrAbove(m.Dir)(o.Dir) }
		if err == nil && m.Kind == api.KindCFS && !slices.ContainsFunc(all, inside) {
			err = im.mounter.Mount(ctx, catalog.ToPlan(m), mountDir+m.Dir, m.Options, 0)
		}
	}
	if err = cmp.Or(err, mounts.CheckUsable(mountDir)); err != nil {
		_ = unix.Unmount(mountDir, unix.MNT_DETACH)
	}
	return err
}

// abortOnChange stops the client of a node's own root if the published root changes to another kind, until stop is
// called. A node is UP before it publishes its new root, so the client could otherwise wait forever for the old
// server.
func (im *importer) abortOnChange(ctx context.Context, root cfsd.Mount) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for range retry.Until(ctx, minRetryDelay, minRetryDelay) {
			now, err := catalog.ReadRoot(im.cluster.Registry().Stale())
			if err == nil && (!now.CFS || now.OnStorage()) {
				_ = im.mounter.Remove(root) // retried in the next iteration
				im.supervisor.Wake()
			}
		}
	})
	return func() { cancel(); wg.Wait() }
}
