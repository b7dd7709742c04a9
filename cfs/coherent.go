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
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/keeper"
	"ssi/internal/netconf"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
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

// ownDisks is how the others mount the disks that this node serves by CFS. They are told with the root, for
// /usr may be one.
func (r *Root) ownDisks() []api.MountInfo {
	all := []api.MountInfo{}
	for _, m := range r.Role.Plan().Mounts {
		if m.Disk != "" && m.Dir != "/" && !m.Draining {
			all = append(all, diskInfo(m))
		}
	}
	return all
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

// BareDirs returns the directories that ssi and the users of a node both use without CFS.
func BareDirs(stateDir string) []string { return []string{filepath.Dir(config.Path), stateDir} }

// takeCFS mounts the root of another node at mountDir, with the disks that it has there.
func (r *Root) takeCFS(ctx context.Context, p Place) error {
	root := cfsd.Mount{Node: p.Node, Dir: "/"}
	all, _, err := mountsIn(r.Cluster.Registry().Stale())
	if i := slices.IndexFunc(all, isRoot); p.stored() && i >= 0 {
		err = cmp.Or(err, r.forget(root)) // of an earlier daemon
		root, all = mountOf(all[i]), nil
	} else {
		defer r.giveUpOnChange(ctx, root)()
	}
	if err := r.mountCFS(ctx, root, mountDir, nil, 0); err != nil {
		return err
	}
	for _, m := range byDir(all) {
		inside := func(o api.MountInfo) bool { return o.Node != p.Node && above(m.Dir)(o.Dir) } // that comes later
		if err == nil && m.Kind == api.KindCFS && !slices.ContainsFunc(all, inside) {
			err = r.mountCFS(ctx, mountOf(m), mountDir+m.Dir, m.Options, 0)
		}
	}
	if err = cmp.Or(err, usable(mountDir)); err != nil {
		_ = unix.Unmount(mountDir, unix.MNT_DETACH)
	}
	return err
}

// giveUpOnChange ends the client of a node's own root if that node names another root, until stop is called: it was UP
// before it said so, and who waits for its server would do so for ever.
func (r *Root) giveUpOnChange(ctx context.Context, root cfsd.Mount) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for range retry.Until(ctx, firstPause, firstPause) {
			if now, err := placeIn(r.Cluster.Registry().Stale()); err == nil && (!now.CFS || now.stored()) {
				_ = r.forget(root) // it is tried again
				r.wakeWatch()
			}
		}
	})
	return func() { cancel(); wg.Wait() }
}

// mountCFS has the role run a client, and mounts that in the namespace of the calling thread, with flags of
// move_mount(2).
func (r *Root) mountCFS(ctx context.Context, m cfsd.Mount, at string, options []string, flags int) error {
	tree := -1
	if err := sys.OnThread(func() (err error) { // which sees what the role sees
		if err = r.want(ctx, m); err == nil {
			tree, err = unix.OpenTree(unix.AT_FDCWD, m.Path(), unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		}
		return err
	}); err != nil {
		return err
	}
	defer func() { _ = unix.Close(tree) }()
	var attr unix.MountAttr
	for _, o := range options {
		attr.Attr_set |= restrictions()[o]
	}
	err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &attr)
	if err == nil {
		err = unix.MoveMount(tree, "", unix.AT_FDCWD, at, unix.MOVE_MOUNT_F_EMPTY_PATH|flags)
	}
	if err != nil {
		return fmt.Errorf("mount %s: %w", m.Dir, err)
	}
	return nil
}

// restrictions is the options of a disk that count on all nodes.
func restrictions() map[string]uint64 {
	return map[string]uint64{"nosuid": unix.MOUNT_ATTR_NOSUID, "nodev": unix.MOUNT_ATTR_NODEV,
		"noexec": unix.MOUNT_ATTR_NOEXEC}
}

// mounted is what users have mounted now.
func (r *Root) mounted(ctx context.Context) ([]proc.Mount, error) {
	table, err := r.openMounts(ctx)
	if err != nil {
		return nil, err
	}
	all, err := table.read()
	return all, errors.Join(err, table.Close())
}

// rootMount is that of /.
func rootMount(mounted []proc.Mount) proc.Mount { return topMount(mounted, "/") }

// topMount is the one that is seen at a directory; the zero value if there is none.
func topMount(mounted []proc.Mount, dir string) proc.Mount {
	for _, m := range mounted {
		if m.Dir == dir && !slices.ContainsFunc(mounted, func(o proc.Mount) bool {
			return o.Dir == dir && o.Parent == m.ID && o.ID != m.ID
		}) {
			return m
		}
	}
	return proc.Mount{}
}

// children is where something is mounted in a mount.
func children(mounted []proc.Mount, of proc.Mount) (dirs []string) {
	for _, m := range mounted {
		if m.Parent == of.ID && m.Dir != of.Dir && !slices.ContainsFunc(dirs, above(m.Dir)) {
			dirs = append(slices.DeleteFunc(dirs, func(d string) bool { return above(d)(m.Dir) }), m.Dir)
		}
	}
	return dirs
}

// above matches a directory and those that it lies in.
func above(path string) func(string) bool {
	return func(dir string) bool { return strings.HasPrefix(path+"/", dir+"/") }
}

func byDir(all []api.MountInfo) []api.MountInfo {
	return slices.SortedFunc(slices.Values(all), func(a, b api.MountInfo) int { return cmp.Compare(a.Dir, b.Dir) })
}

// trees are copies of mounts, with all that is mounted in them, on their way into another file system.
type trees struct {
	dirs []string
	fds  []int
}

// carry copies what is at these directories. The caller closes the result, also after an error.
func carry(dirs []string) (t trees, err error) {
	for _, dir := range dirs {
		fd, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
		if err != nil {
			return t, fmt.Errorf("take %s along: %w", dir, err)
		}
		t.dirs, t.fds = append(t.dirs, dir), append(t.fds, fd)
		// Or they would be unmounted together with those that they are copies of.
		if err := unix.MountSetattr(fd, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE,
			&unix.MountAttr{Propagation: unix.MS_PRIVATE}); err != nil {
			return t, fmt.Errorf("take %s along: %w", dir, err)
		}
	}
	return t, nil
}

// put mounts them at their places below a root.
func (t trees) put(root string) (failed error) {
	for i, dir := range t.dirs {
		err := unix.MoveMount(t.fds[i], "", unix.AT_FDCWD, filepath.Join(root, dir), unix.MOVE_MOUNT_F_EMPTY_PATH)
		if err != nil {
			failed = errors.Join(failed, fmt.Errorf("take %s along: %w", dir, err))
		}
	}
	return failed
}

func (t trees) close() {
	for _, fd := range t.fds {
		_ = unix.Close(fd)
	}
}

// changedOver says so if users of this machine have a root of another kind than its server gives now.
func changedOver(mounted []proc.Mount, p Place) error {
	root := rootMount(mounted)
	stored := root.Source != cfsd.Mount{Dir: "/"}.Name()
	if p.Node != 0 && (p.CFS && strings.HasPrefix(root.Kind, "nfs") ||
		root.Kind == api.KindCFS && (!p.CFS || stored != p.stored())) {
		return fmt.Errorf("the root comes from %s now, and users here still have the former: restart this machine",
			p.source())
	}
	return nil
}
