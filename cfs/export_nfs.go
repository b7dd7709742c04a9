package cfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/nfsd"
)

// serve gives the own root to the other nodes until ctx ends. They wait from then on until it is back.
func (r *Root) serve(ctx context.Context) error {
	s, err := r.start(ctx)
	if err != nil {
		return fmt.Errorf("machines without a disk do not get the root of this node: %w", err)
	}
	defer func() {
		if err := s.Stop(); err != nil {
			r.Log.Warn("the shared root", "op", "stop", "err", err)
		}
	}()
	if err := r.View(ctx, func() error { return settleOnce(r.Cluster.Self(), r.LocalFiles) }); err != nil {
		return fmt.Errorf("this node's own files: %w", err)
	}
	if err := checkGenerations("/"); err != nil {
		r.Log.Warn("the shared root", "op", "root", "err", err)
	}
	mounts, err := r.openMounts(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = mounts.Close() }()
	var accounts accounts
	var below []string // the disks that others see
	tick := time.NewTicker(accountTime)
	defer tick.Stop()
	for {
		view, changed := r.Cluster.Members().Get()
		err := s.Admit(r.clients(view, r.Tunnel))
		if err == nil {
			err = accounts.tell()
		}
		if err == nil {
			below, err = r.export(ctx, s, mounts, below)
		}
		if err == nil {
			err = r.publish(ctx, Place{Node: r.Cluster.Self(), Tunnel: r.Tunnel, Services: r.Services,
				Hosts: r.own(r.Tunnel), Path: "/", Disks: below})
		}
		if err == nil {
			r.lives()
			err = cmp.Or(writable("/"), linkOwn(keptDir, r.Cluster.Self()))
		}
		r.tell("its root is that of machines without a disk", err, "it is tried again")
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-tick.C:
		}
	}
}

// export lets others see the disks that are mounted now; below are those that they see.
func (r *Root) export(ctx context.Context, s *nfsd.Server, mounts mountTable, below []string) ([]string, error) {
	lines, _ := r.lines(ctx) // readLines says what is wrong with them
	local := localDirs(lines)
	all, err := mounts.read()
	now := slices.DeleteFunc(disks(all), func(dir string) bool { return slices.Contains(local, dir) })
	if err != nil || slices.Equal(now, below) {
		return below, err
	}
	if err := s.Export(now); err != nil { // tried again when they change
		r.Log.Warn("others do not see all disks of this node", "op", "root", "err", err)
	}
	return now, nil
}

// start starts the server of the kernel, or takes over the one that an earlier daemon started.
func (r *Root) start(ctx context.Context) (*nfsd.Server, error) {
	if err := r.Load("nfsd"); err != nil {
		return nil, err
	}
	c := nfsd.Config{Root: "/", In: func(f func() error) error { return r.View(ctx, f) },
		Clients: filepath.Join(r.StateDir, "nfs-clients"), Threads: nfsThreads, Lease: leaseTime, Grace: leaseTime,
		Fail: func(err error) { r.Log.Warn("the shared root", "op", "root", "err", err) }}
	if r.Tunnel {
		if err := r.tunnel.await(ctx); err != nil {
			return nil, err
		}
	}
	for _, a := range r.own(r.Tunnel) {
		c.Listen = append(c.Listen, netip.AddrPortFrom(a, nfsPort))
	}
	return nfsd.Start(ctx, c)
}

// accounts is the files that say in which groups users are, as the kernel was told.
type accounts struct{ passwd, group time.Time }

// tell tells the kernel if they have changed: a request over the network names 16 groups at most.
func (a *accounts) tell() error {
	now := accounts{changed("/etc/passwd"), changed("/etc/group")}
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

// changed is when a file did; the zero time if there is none.
func changed(path string) time.Time {
	if info, err := os.Stat(path); err == nil {
		return info.ModTime()
	}
	return time.Time{}
}

// checkGenerations fails if old files of a root have none. ext4 takes the handle of such a file for whatever has its
// inode later (ext4_nfs_get_inode in fs/ext4/super.c), so a client opens another file than it means.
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
			return fmt.Errorf("/%s has no generation number, as after mke2fs -d: for %d s after such a file is "+
				"replaced, other nodes may read another one; copy the root to a file system that was made empty",
				name, cacheTime)
		}
	}
	return nil
}
