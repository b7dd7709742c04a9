package cfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// freeTime is how long the kernel may take to let go of a disk that was unmounted.
const freeTime = 2 * time.Second

// tendMoves does this node's part in all moves, until ctx ends. Its clients follow one disk while it works on another.
func (r *Root) tendMoves(ctx context.Context) {
	r.awaitRegistry(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { r.atNews(ctx, lookTime, r.followMoves) }) // a client stores its last writes after the hand-over
	wg.Go(func() { r.awaitHandOver(ctx) })
	wg.Go(func() { r.tendDisks(ctx, true) })
	r.tendDisks(ctx, false)
}

// awaitRegistry returns when a new daemon has of the registry what the last one acted on, or ctx ends.
func (r *Root) awaitRegistry(ctx context.Context) {
	for range retry.Until(ctx, firstPause/10, firstPause) {
		if r.Cluster.Barrier(ctx) == nil {
			return
		}
	}
}

// tendDisks runs a mover for the root, or for all other disks: a step of these may wait for the root.
func (r *Root) tendDisks(ctx context.Context, root bool) {
	m := newMover(r.Cluster.Self(), machine{r}, time.Now)
	r.tend(ctx, lookTime, func(ctx context.Context) (err error) {
		var all error
		for _, info := range r.plannedDisks() {
			if (info.Dir == "/") != root {
				continue
			}
			wrong := m.step(ctx, info)
			if wrong == nil || errno.Is(wrong, errno.Exists) { // there is news
				continue
			}
			if all = errors.Join(all, fmt.Errorf("%s: %w", info.Dir, wrong)); !errors.As(wrong, &setback{}) {
				err = all
			}
		}
		r.tellStorage(fmt.Sprint("mover ", root), all, "it is tried again; `ssi cfs move` has another node serve it")
		return err
	})
}

// tend is atNews, until a machine that ends has handed its disks over.
func (r *Root) tend(ctx context.Context, period time.Duration, f func(context.Context) error) {
	r.atNews(ctx, period, func(ctx context.Context) error {
		if handedOver() {
			return nil
		}
		return f(ctx)
	})
}

// atNews calls f whenever the registry or the membership changes, and each period. After an error it pauses: f may
// have changed the registry itself.
func (r *Root) atNews(ctx context.Context, period time.Duration, f func(context.Context) error) {
	tick := time.NewTicker(period)
	defer tick.Stop()
	for ctx.Err() == nil {
		_, written := r.Cluster.Revision().Get()
		_, members := r.Cluster.Members().Get()
		if r.Cluster.Serving().Load().OK && f(ctx) != nil {
			written, members = nil, nil
		}
		select {
		case <-ctx.Done():
		case <-written:
		case <-members:
		case <-tick.C:
		}
	}
}

// plannedDisks is what the registry has of the disks of this node's plan.
func (r *Root) plannedDisks() []api.MountInfo {
	plan := r.Role.Plan()
	all, _, _ := mountsIn(r.Cluster.Registry().Stale()) // enforce says what is wrong with it
	return slices.DeleteFunc(all, func(info api.MountInfo) bool {
		m, ok := plan.Mount(info.Source)
		return !ok || !sameDisk(m)(info)
	})
}

// followMoves tells the role where the servers are.
func (r *Root) followMoves(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, hangTime)
	defer cancel()
	all := slices.DeleteFunc(r.plannedDisks(), func(info api.MountInfo) bool { return info.Shared.UUID == "" })
	if len(all) == 0 {
		return nil
	}
	var err error
	for _, info := range all {
		err = errors.Join(err, r.Role.Edit(info.Source, func(m *cfsd.Mount) {
			now := mountOf(info)
			m.Node, m.Source, m.Shared, m.To = now.Node, now.Source, now.Shared, now.To
		}))
	}
	_ = r.Role.Heed(ctx) // a new role reads the plan, and Watch tells one that does not answer now
	return err
}

// hasMoved reports whether a line of fstab(5) must be left alone, for another node or the mover has its disk.
func (r *Root) hasMoved(ctx context.Context, dir string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	view, err := r.Cluster.Registry().View(ctx)
	if err != nil {
		return false, err
	}
	all, _, err := mountsIn(view)
	return slices.ContainsFunc(all, func(m api.MountInfo) bool { return m.Dir == dir && m.Shared.UUID != "" }), err
}

// machine is the site of a real mover.
type machine struct{ *Root }

func (m machine) write(ctx context.Context, was, now api.MountInfo) error {
	m.storing.writing.Lock()
	defer m.storing.writing.Unlock()
	all, revision, err := mountsIn(m.Cluster.Registry().Stale())
	if err != nil {
		return err
	}
	i := slices.IndexFunc(all, func(info api.MountInfo) bool { return reflect.DeepEqual(info, was) })
	if i < 0 {
		return errno.New(errno.Exists, "", 0, "%s has changed meanwhile; try again", was.Dir)
	}
	all[i] = now
	return m.shareMounts(ctx, all, revision)
}

func (m machine) alive(n id.Node) bool { return m.Cluster.Members().Load().Get(n).State.Alive() }

func (m machine) serves(info api.MountInfo) bool {
	planned, _ := m.Role.Plan().Mount(info.Source)
	return planned.Disk != ""
}

func (m machine) find(ctx context.Context, info api.MountInfo, unused bool) (string, error) {
	return m.storageUnder(info).find(ctx, info, unused)
}

func (m machine) serve(ctx context.Context, info api.MountInfo, device string) error {
	path := mountOf(info).DiskPath()
	disk, err := ownMount(path)
	if err == nil && disk.Dir == "" {
		if err = showDevice(info.Source, device); err == nil && info.Shared.Reserved() {
			err = m.repair(ctx, info, device)
		}
		if err == nil {
			err = mountDevice(device, path, info.Shared)
		}
		if err == nil {
			disk, err = ownMount(path)
		}
	}
	if err == nil && info.Move.Step != "" {
		err = checkStamp(path, info.Move.Stamp)
	}
	if err != nil {
		return err
	}
	if err := m.Role.Edit(info.Source, func(p *cfsd.Mount) {
		p.Disk, p.Dev, p.Options, p.Shared = path, disk.Dev, info.Shared.Options, info.Shared
	}); err != nil {
		cfsd.Detach(path) // somebody has unmounted it for all
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, openTime)
	defer cancel()
	return m.Role.Follow(ctx, info.Source)
}

func (m machine) release(ctx context.Context, info api.MountInfo) error {
	if err := m.unserve(ctx, info); err != nil {
		return err
	}
	return m.storageUnder(info).yield(ctx, info)
}

// unserve ends the server of a disk, and unmounts that.
func (m machine) unserve(ctx context.Context, info api.MountInfo) error {
	ctx, cancel := context.WithTimeout(ctx, openTime)
	defer cancel()
	err := m.Role.Edit(info.Source, func(p *cfsd.Mount) { p.Disk, p.Dev = "", "" })
	if err == nil {
		err = m.Role.Follow(ctx, info.Source)
	}
	if err != nil {
		return fmt.Errorf("its server does not end: %w", err)
	}
	return unmountDisk(ctx, info)
}

// unmountDisk returns when this kernel has let go of a disk whose server has ended.
func unmountDisk(ctx context.Context, info api.MountInfo) error {
	path, link := mountOf(info).DiskPath(), filepath.Join(deviceDir, info.Source)
	device, err := os.Readlink(link)
	if errors.Is(err, fs.ErrNotExist) {
		if disk, unread := ownMount(path); unread == nil && disk.Dir == "" {
			return nil // it was not mounted since it was last known to be free
		}
	}
	if err != nil {
		return err
	}
	cfsd.Detach(path)
	ctx, stop := context.WithTimeout(ctx, freeTime)
	defer stop()
	for range retry.Until(ctx, time.Millisecond, freeTime/20) {
		// A device that cannot be opened is gone, or is no primary of a mirror. The next server fences it.
		if err = checkUnused(device); err == nil || info.Shared.Reserved() && !errors.Is(err, unix.EBUSY) {
			return os.RemoveAll(link)
		}
	}
	return cmp.Or(err, context.Cause(ctx))
}
