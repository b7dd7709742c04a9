package cfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/kernelnet"
	"ssi/cfs/mounts"
	"ssi/cfs/nfsd"
	"ssi/cluster"
)

// nfsExporter exports this machine's root through the kernel's NFS server.
type nfsExporter struct {
	cluster   *cluster.Cluster
	network   *kernelnet.Network
	users     *mounts.Namespace
	fstab     *mounts.Fstab
	publisher *publisher
	status    *reporter
	log       *slog.Logger

	stateDir   string
	localFiles []string // local_files in ssi.toml
	tunnel     bool     // tunnel in ssi.toml
	services   bool     // services in [machine] of ssi.toml

	load    func(module string) error // loads a kernel module from the machine's own root
	entered func()                    // called once user processes run in the shared root
}

// run exports the root until ctx ends. Clients then block until the server is back.
func (ex *nfsExporter) run(ctx context.Context) error {
	s, err := ex.start(ctx)
	if err != nil {
		return fmt.Errorf("cannot export this node's root by NFS: %w", err)
	}
	defer func() {
		if err := s.Stop(); err != nil {
			ex.log.Warn("cannot stop the NFS server of the shared root", "op", "stop", "err", err)
		}
	}()
	if err := ex.users.Do(ctx, func() error {
		return mounts.MountServerPaths(ex.cluster.Self(), ex.localFiles)
	}); err != nil {
		return fmt.Errorf("set up node-local files: %w", err)
	}
	if err := checkGenerations("/"); err != nil {
		ex.log.Warn("the shared root is unsafe for NFS", "op", "root", "err", err)
	}
	table, err := ex.users.OpenTable(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = table.Close() }()
	var accounts accounts
	var exports mounts.NFSExports
	tick := time.NewTicker(exportInterval)
	defer tick.Stop()
	for {
		view, changed := ex.cluster.Members().Get()
		err := s.Admit(ex.network.NFSClients(view, ex.tunnel))
		if err == nil {
			err = accounts.update()
		}
		var disksErr error // does not keep the root and the other disks from being published
		if err == nil {
			disksErr = ex.exportDisks(ctx, s, table, &exports)
			err = ex.publisher.publish(ctx, catalog.Location{Node: ex.cluster.Self(), Tunnel: ex.tunnel,
				Services: ex.services, Hosts: ex.network.OwnAddrs(ex.tunnel), Path: "/", Disks: s.Served()})
		}
		if err == nil {
			ex.entered()
			err = cmp.Or(mounts.CheckWritable("/"), mounts.LinkOwnDir(mounts.NodesDir, ex.cluster.Self()), disksErr)
		}
		ex.status.set("exports its root to diskless machines by NFS", err, "ssi retries automatically")
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-tick.C:
		}
	}
}

// exportDisks exports the currently mounted disks.
func (ex *nfsExporter) exportDisks(ctx context.Context, s *nfsd.Server, table mounts.Table,
	exports *mounts.NFSExports) error {
	lines, _ := ex.fstab.Lines(ctx) // the enforcer reports errors
	local := mounts.LocalDirs(lines)
	all, err := table.Mounts()
	if err != nil {
		return err
	}
	return exports.Update(s.Export,
		slices.DeleteFunc(mounts.DiskDirs(all), func(dir string) bool { return slices.Contains(local, dir) }))
}

// start starts the kernel's NFS server, or adopts the one that an earlier daemon started.
func (ex *nfsExporter) start(ctx context.Context) (*nfsd.Server, error) {
	if err := ex.load("nfsd"); err != nil {
		return nil, err
	}
	c := nfsd.Config{Root: "/", In: func(f func() error) error { return ex.users.Do(ctx, f) },
		Clients: filepath.Join(ex.stateDir, "nfs-clients"), Threads: mounts.NFSThreads,
		Lease: mounts.NFSLease(ex.cluster), Grace: mounts.NFSLease(ex.cluster),
		Fail: func(err error) { ex.log.Warn("NFS export of the shared root failed", "op", "root", "err", err) }}
	if ex.tunnel {
		if err := ex.network.AwaitTunnel(ctx); err != nil {
			return nil, err
		}
	}
	for _, a := range ex.network.OwnAddrs(ex.tunnel) {
		c.Listen = append(c.Listen, netip.AddrPortFrom(a, mounts.NFSPort))
	}
	return nfsd.Start(ctx, c)
}

// accounts holds the modification times of the account files that were last passed to the kernel.
type accounts struct{ passwd, group time.Time }

// update passes changed group memberships to the kernel, because an NFS request carries at most 16 groups.
func (a *accounts) update() error {
	now := accounts{modTime("/etc/passwd"), modTime("/etc/group")}
	if now == *a {
		return nil
	}
	passwd, err := os.ReadFile("/etc/passwd")
	if err != nil {
		return err
	}
	group, err := os.ReadFile("/etc/group")
	if err != nil {
		return err
	}
	if err := nfsd.Groups(nfsd.Membership(string(passwd), string(group))); err != nil {
		return err
	}
	*a = now
	return nil
}

// modTime returns the modification time of a file, or the zero time if it is missing.
func modTime(path string) time.Time {
	if info, err := os.Stat(path); err == nil {
		return info.ModTime()
	}
	return time.Time{}
}

// checkGenerations returns an error if long-lived files in an ext4 root lack generation numbers. ext4 resolves the
// handle of such a file to whichever file later reuses the inode (ext4_nfs_get_inode in fs/ext4/super.c), so a client
// can open the wrong file.
func checkGenerations(root string) error {
	const getVersion = 0x80087601 // FS_IOC_GETVERSION
	for _, name := range []string{"etc/passwd", "etc/services", "etc/shells", "etc/profile", "usr/bin/env"} {
		fd, err := unix.Open(filepath.Join(root, name), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
		if err != nil {
			continue
		}
		var fs unix.Statfs_t
		generation, err := unix.IoctlGetInt(fd, getVersion)
		if errors.Join(err, unix.Fstatfs(fd, &fs), unix.Close(fd)) == nil && fs.Type == unix.EXT4_SUPER_MAGIC &&
			generation == 0 {
			return fmt.Errorf("/%s has no generation number (typical of mke2fs -d), so other nodes may read the "+
				"wrong file for %d s after it is replaced; copy the root to a newly created, empty file system",
				name, mounts.NFSCacheSeconds)
		}
	}
	return nil
}
