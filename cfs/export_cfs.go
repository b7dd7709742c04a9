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
	"ssi/internal/api"
	"ssi/internal/keeper"
	"ssi/internal/netconf"
	"ssi/internal/proc"
	"ssi/internal/whole"
)

// ResolvConf is where the node that serves its root by CFS has its name servers written. They get into the root by
// CFS, like all that users see.
const ResolvConf = keeper.RunDir + "/resolv.conf"

// serveCFS gives the own root to all nodes, this one too, until ctx ends. Users here get it without the cluster.
func (r *Root) serveCFS(ctx context.Context) error {
	if err := r.enterOwn(ctx); err != nil {
		return fmt.Errorf("nobody gets the root of this node by CFS: %w", err)
	}
	r.settle()
	tick := time.NewTicker(accountTime)
	defer tick.Stop()
	for {
		serving, changed := r.Cluster.Serving().Get()
		err := r.View(ctx, r.tendOwn)
		if serving.OK {
			err = cmp.Or(r.announceCFS(ctx), err)
		}
		if machineEnds() {
			return nil
		}
		r.tell("its root is that of all nodes, by CFS", err, "it is tried again")
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-tick.C:
		}
	}
}

// announceCFS tells the others where the root is.
func (r *Root) announceCFS(ctx context.Context) error {
	want := Place{Node: r.Cluster.Self(), CFS: true, Tunnel: r.Tunnel, Services: r.Services, Path: "/"}
	if err := r.publish(ctx, want); err != nil {
		return err
	}
	r.lives()
	return nil
}

// tendOwn does by CFS what the node that has the root writes there. The caller sees what users see.
func (r *Root) tendOwn() error {
	if text, err := os.ReadFile(ResolvConf); err == nil {
		_ = netconf.CopyResolv("/etc/resolv.conf", text) // it is another program's
	}
	// A copy of the mount has nothing mounted on OwnDir.
	tree, err := unix.OpenTree(unix.AT_FDCWD, keptDir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return fmt.Errorf("%s: %w", keptDir, err)
	}
	defer func() { _ = unix.Close(tree) }()
	if err := unix.Fchdir(tree); err != nil {
		return fmt.Errorf("%s: %w", keptDir, err)
	}
	return cmp.Or(writable("/"), linkOwn(".", r.Cluster.Self()))
}

// enterOwn has the users of this node live in its root, and its disks, by CFS, unless an earlier daemon did.
func (r *Root) enterOwn(ctx context.Context) error {
	if _, rooted := Rooted(); rooted {
		return nil
	}
	mounted, err := r.mounted(ctx)
	if err != nil {
		return err
	}
	if rootMount(mounted).Kind != api.KindCFS {
		_ = r.protect() // Watch repeats it and reports a failure
		dir := filepath.Join(r.StateDir, "root")
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
		if err := r.View(ctx, func() error { return r.replaceRoot(ctx, dir, mounted) }); err != nil {
			return err
		}
		if mounted, err = r.mounted(ctx); err != nil {
			return err
		}
	}
	lines, _ := r.lines(ctx) // readLines says what is wrong with them
	for _, disk := range r.servable(mounted, localDirs(lines)) {
		_ = r.replaceDisk(ctx, disk) // enforce tries again, and says why
	}
	if err := r.View(ctx, func() error { return settleOnce(r.Cluster.Self(), r.LocalFiles) }); err != nil {
		return fmt.Errorf("this node's own files: %w", err)
	}
	if err := r.Renew(); err != nil {
		return err
	}
	return whole.Write(api.RootMark, 0o644, []byte(strconv.FormatBool(r.Services)))
}

// replaceRoot mounts the own root by CFS at dir, and makes it that of this mount namespace, with all that is mounted
// in the one that it has. What ssi itself writes stays on the bare disk.
func (r *Root) replaceRoot(ctx context.Context, dir string, mounted []proc.Mount) error {
	dirs := slices.DeleteFunc(children(mounted, rootMount(mounted)), func(dir string) bool {
		return slices.Contains(machineDirs(), dir)
	})
	for _, own := range BareDirs(r.StateDir) {
		if _, err := os.Stat(own); err == nil && !slices.Contains(dirs, own) {
			dirs = append(dirs, own)
		}
	}
	carried, err := carry(dirs)
	defer carried.close()
	if err != nil {
		return err
	}
	root := cfsd.Mount{Node: r.Cluster.Self(), Dir: "/", Disk: "/"}
	if err := errors.Join(offerOwnTools(), showDevice(root.Name(), rootMount(mounted).Source)); err != nil {
		return err
	}
	if err := r.mountCFS(ctx, root, dir, nil, 0); err != nil {
		return err
	}
	if err = carried.put(dir); err == nil {
		err = become(dir)
	}
	if err != nil {
		_ = unix.Unmount(dir, unix.MNT_DETACH)
	}
	return err
}
