package cfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cluster/member"
	"ssi/internal/api"
	"ssi/internal/retry"
	"ssi/internal/whole"
)

const (
	// mountDir is where the root is mounted before it becomes that.
	mountDir = "/newroot"
	// cacheTime is for how long attributes of files may be believed, in seconds: what another node changed is seen
	// after that by stat(2), and at once when a file is opened.
	cacheTime = 3
	// slowTime is after how long it is said that the root is waited for.
	slowTime = 20 * time.Second
)

// take makes the shared root that of the users' processes, as soon as there is one.
func (r *Root) take(ctx context.Context) error {
	place, err := r.await(ctx)
	if err != nil {
		return err
	}
	if slices.Contains(rootTable(place.Storage).Servers, r.Cluster.Self()) {
		r.Disks()
	}
	r.tell("takes its root from "+place.source(), nil, "")
	mounted, err := r.mounted(ctx)
	if err == nil {
		err = changedOver(mounted, place)
	}
	if err != nil {
		return err
	}
	switch {
	case place.CFS:
	case r.Container:
		err = errors.New("a container takes a root by CFS only")
	case place.Device != "":
		var path string
		if path, err = r.prepareDisk(ctx, place.Device); err == nil {
			place.Device = path
		}
	default:
		err = r.prepareServer(ctx, place)
	}
	if err != nil {
		return r.without(place, err)
	}
	slow := time.AfterFunc(slowTime, func() {
		why := "the server does not answer yet"
		if place.Device != "" {
			why = "the disk, or a node that has it, does not answer yet"
		}
		r.tell("", r.without(place, errors.New(why)), "it is waited for")
	})
	_, rooted := Rooted()
	news := place.CFS && !rooted // an earlier daemon may have ended half way
	if rootMount(mounted).Kind != api.KindCFS {
		err = r.View(ctx, func() (err error) {
			news, err = r.enter(ctx, place)
			return err
		})
	}
	slow.Stop()
	if err == nil && news {
		err = r.Renew()
	}
	if err == nil && (!place.Outside || place.CFS) {
		err = offerBootTools(place)
	}
	if err == nil {
		if merr := r.offerModules(ctx); merr != nil {
			r.Log.Warn("the kernel finds only the modules that are in memory", "op", "root", "err", merr)
		}
		err = whole.Write(api.RootMark, 0o644, []byte(strconv.FormatBool(place.Services)))
	}
	if err != nil {
		return r.without(place, err)
	}
	r.tell("has its root from "+place.source(), nil, "")
	r.lives()
	return nil
}

// prepareServer gets this machine ready to mount a root that is served.
func (r *Root) prepareServer(ctx context.Context, place Place) error {
	modules := []string{"nfsv4"}
	if place.Ceph {
		modules = cephModules()
	}
	for _, m := range modules {
		if err := r.Load(m); err != nil {
			return err
		}
	}
	if place.Tunnel {
		if err := r.tunnel.reach(ctx, r.Cluster.Identity().ID, place.Node); err != nil {
			return err
		}
	}
	return nil
}

func (r *Root) without(p Place, why error) error {
	return fmt.Errorf("users here have a root in memory, not that of %s: %w", p.source(), why)
}

// await waits until there is a shared root, on a node that is UP.
func (r *Root) await(ctx context.Context) (Place, error) {
	for {
		_, written := r.Cluster.Revision().Get()
		view, changed := r.Cluster.Members().Get()
		p, err := placeIn(r.Cluster.Registry().Stale())
		all, _, _ := mountsIn(r.Cluster.Registry().Stale()) // enforce says what is wrong with it
		if p.stored() && !contains(all, "/") {
			r.tell("waits until the first server of the root, whose ssi.toml needs the table, has made it", nil, "")
		} else if err != nil || p.Node != 0 && (p.Outside || view.Get(p.Node).State == member.Up) {
			return p, err
		}
		if p.Node == 0 && view.Get(r.Cluster.Self()).State == member.Up {
			r.settle()
		}
		select {
		case <-written:
		case <-changed:
		case <-ctx.Done():
			return p, context.Cause(ctx)
		}
	}
}

// enter mounts the root and makes it that of this mount namespace; news is false if it was that already. The calling
// thread must see /proc without its help: that is the clusterwide one.
func (r *Root) enter(ctx context.Context, p Place) (news bool, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs("/", &st); err != nil || st.Type == unix.NFS_SUPER_MAGIC || st.Type == cephMagic ||
		st.Type == gfs2Magic {
		return false, err
	}
	if err := os.MkdirAll(mountDir, 0o700); err != nil {
		return false, err
	}
	if err := r.mount(ctx, p); err != nil {
		return false, err
	}
	defer func() {
		if err != nil {
			_ = unix.Unmount(mountDir, unix.MNT_DETACH)
		}
	}()
	if p.Outside && !p.CFS {
		if err := claim(mountDir, r.Cluster.Identity().ID, r.Cluster.Identity().Name); err != nil {
			return false, err
		}
	}
	name, err := os.Hostname()
	if err == nil {
		err = os.WriteFile("/etc/hostname", []byte(name+"\n"), 0o644) // for users it lies over that of the server
	}
	if err != nil {
		return false, err
	}
	if !p.Outside {
		if err := showServer(mountDir, p.Node, p.LocalFiles); err != nil {
			return false, err
		}
	}
	if err := PlaceAll(mountDir, r.Cluster.Self(), "/", p.LocalFiles...); err != nil {
		return false, err
	}
	return true, become(mountDir)
}

// mount mounts the root at mountDir, if people could live there.
func (r *Root) mount(ctx context.Context, p Place) (err error) {
	if p.CFS {
		return r.takeCFS(ctx, p)
	}
	if p.Device != "" {
		return mountGFS2(p.Device)
	}
	if p.Ceph {
		return r.mountCeph(p)
	}
	// Of NFS-Ganesha 4 the kernel cannot read by 4.2.
	for _, version := range []string{"4.2", "4.1"} {
		options := fmt.Sprintf("%s,clientaddr=%s", nfsOptions(version, p.Hosts[0]), r.own(p.Tunnel)[0])
		if err = unix.Mount(p.source(), mountDir, "nfs", 0, options); err != nil {
			err = refusal(err)
		} else if err = usable(mountDir); err == nil {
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

// refusal explains what mount(2) says of a server.
func refusal(err error) error {
	switch {
	case errors.Is(err, unix.ENOENT):
		return fmt.Errorf("the server has no such directory: %w", err)
	case errors.Is(err, unix.EACCES), errors.Is(err, unix.EPERM):
		return fmt.Errorf("the server does not give it to this node; is it in its exports, with no_root_squash? %w",
			err)
	case errors.Is(err, unix.ETIMEDOUT), errors.Is(err, unix.ECONNREFUSED), errors.Is(err, unix.EHOSTUNREACH),
		errors.Is(err, unix.ENETUNREACH):
		return fmt.Errorf("the server does not answer: %w", err)
	}
	return fmt.Errorf("mount: %w", err)
}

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
