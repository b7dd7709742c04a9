package cfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/supervise"
	"ssi/cfs/mounts"
	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/keeper"
	"ssi/internal/netconf"
	"ssi/internal/proc"
	"ssi/internal/whole"
)

// ResolvConf is where a node that exports its root by CFS writes its name servers. The file is then copied into the
// root through CFS, like every other write that users see.
const ResolvConf = keeper.RunDir + "/resolv.conf"

// cfsExporter exports this machine's root by CFS, and switches local users to the CFS mount.
type cfsExporter struct {
	cluster   *cluster.Cluster
	users     *mounts.Namespace
	fstab     *mounts.Fstab
	mounter   *mounts.Mounter
	publisher *publisher
	status    *reporter

	stateDir   string
	localFiles []string // local_files in ssi.toml
	tunnel     bool     // tunnel in ssi.toml
	services   bool     // services in [machine] of ssi.toml

	restartSpawn func() error // Config.Renew
	protect      func() error // makes the disks read-only for processes that bypass CFS
	settle       func()       // starts deferred boot work, such as loading disk drivers
	entered      func()       // called once user processes run in the shared root
}

// run exports the root until ctx ends. Local users get it even without a quorum.
func (ex *cfsExporter) run(ctx context.Context) error {
	if err := ex.enter(ctx); err != nil {
		return fmt.Errorf("cannot export this node's root by CFS: %w", err)
	}
	ex.mounter.Guards.Update(ctx)
	ex.settle()
	tick := time.NewTicker(exportInterval)
	defer tick.Stop()
	for {
		serving, changed := ex.cluster.Serving().Get()
		err := ex.users.Do(ctx, ex.refreshFiles)
		if serving.OK {
			err = cmp.Or(ex.announce(ctx), err)
		}
		if supervise.ShuttingDown() {
			return nil
		}
		ex.status.set("exports its root to all nodes by CFS", err, "ssi retries automatically")
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-tick.C:
		}
	}
}

// announce publishes the location of the root.
func (ex *cfsExporter) announce(ctx context.Context) error {
	want := catalog.Location{Node: ex.cluster.Self(), CFS: true, Tunnel: ex.tunnel, Services: ex.services, Path: "/"}
	if err := ex.publisher.publish(ctx, want); err != nil {
		return err
	}
	ex.entered()
	return nil
}

// refreshFiles updates, through CFS, the files that the server maintains in its root. The caller must be in the users'
// mount namespace.
func (ex *cfsExporter) refreshFiles() error {
	if text, err := os.ReadFile(ResolvConf); err == nil {
		_ = netconf.CopyResolv("/etc/resolv.conf", text) // fails if another program manages the file
	}
	// A clone of the mount exposes the directory underneath the OwnDir mount.
	tree, err := unix.OpenTree(unix.AT_FDCWD, mounts.NodesDir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return fmt.Errorf("%s: %w", mounts.NodesDir, err)
	}
	defer func() { _ = unix.Close(tree) }()
	if err := unix.Fchdir(tree); err != nil {
		return fmt.Errorf("%s: %w", mounts.NodesDir, err)
	}
	return cmp.Or(mounts.CheckWritable("/"), mounts.LinkOwnDir(".", ex.cluster.Self()))
}

// enter switches local users to CFS mounts of the root and the disks, unless an earlier daemon has done so.
func (ex *cfsExporter) enter(ctx context.Context) error {
	if _, rooted := mounts.Rooted(); rooted {
		return nil
	}
	mounted, err := ex.users.Mounts(ctx)
	if err != nil {
		return err
	}
	if mounts.Root(mounted).Kind != api.KindCFS {
		_ = ex.protect() // the supervisor retries and reports errors
		dir := filepath.Join(ex.stateDir, "root")
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
		if err := ex.users.Do(ctx, func() error { return ex.replaceRoot(ctx, dir, mounted) }); err != nil {
			return err
		}
		if mounted, err = ex.users.Mounts(ctx); err != nil {
			return err
		}
	}
	_ = ex.mounter.ReplaceBinds(ctx, ex.root()) // the enforcer retries and reports errors

	lines, _ := ex.fstab.Lines(ctx) // the enforcer reports errors
	var failed []string             // the enforcer retries these and the disks below them, and reports errors
	for _, disk := range ex.mounter.Servable(mounted, mounts.LocalDirs(lines)) {
		if !slices.ContainsFunc(failed, mounts.AtOrAbove(disk.Dir)) && ex.mounter.ReplaceDisk(ctx, disk) != nil {
			failed = append(failed, disk.Dir)
		}
	}
	if err := ex.users.Do(ctx, func() error {
		if err := mounts.InitRoot("/"); err != nil {
			return err
		}
		return cmp.Or(mounts.MountServerPaths(ex.cluster.Self(), ex.localFiles), mounts.MountSharedTmp("/"))
	}); err != nil {
		return fmt.Errorf("set up node-local files: %w", err)
	}
	if err := ex.restartSpawn(); err != nil {
		return err
	}
	return whole.Write(api.RootMark, 0o644, []byte(strconv.FormatBool(ex.services)))
}

func (ex *cfsExporter) root() cfsd.Mount {
	return cfsd.Mount{Node: ex.cluster.Self(), Dir: "/", Disk: "/"}
}

// replaceRoot mounts this machine's root by CFS at dir and makes it the root of the calling thread's namespace,
// keeping all submounts. The directories that ssi itself writes stay on the underlying disk.
func (ex *cfsExporter) replaceRoot(ctx context.Context, dir string, mounted []proc.Mount) error {
	dirs := slices.DeleteFunc(mounts.Children(mounted, mounts.Root(mounted)), func(dir string) bool {
		return slices.Contains(mounts.MachineDirs(), dir)
	})
	for _, own := range mounts.BareDirs(ex.stateDir) {
		if _, err := os.Stat(own); err == nil && !slices.Contains(dirs, own) {
			dirs = append(dirs, own)
		}
	}
	submounts, err := mounts.CloneTrees(dirs)
	if err != nil {
		return err
	}
	defer submounts.Close()
	root := ex.root()
	if err := errors.Join(installServerBootTools(),
		mounts.LinkDevice(root.Name(), mounts.Root(mounted).Source)); err != nil {
		return err
	}
	if err := ex.mounter.Mount(ctx, root, dir, nil, 0); err != nil {
		return err
	}
	if err = submounts.Attach(dir); err == nil {
		err = mounts.SwitchRoot(dir)
	}
	if err != nil {
		_ = unix.Unmount(dir, unix.MNT_DETACH)
	}
	return err
}
