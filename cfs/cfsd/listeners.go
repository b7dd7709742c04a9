package cfsd

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/synchook"
	"ssi/internal/errno"
	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

const (
	methodGuard = "ssi.cfsd.Guard" // guardParams → whether the disk has a guard

	// syncListener is the name of the listener for sync(2), and ends the name of its mount point. A listener for
	// umount(2), called a guard, has the name of its file system.
	syncListener = ".sync"
	// offerSuffix ends the name under which PID 1 holds a guard on its way from the node daemon to the cfs daemon.
	offerSuffix = ".guard"
	// holdSuffix ends the name under which PID 1 keeps the users' mount of a file system open.
	holdSuffix = ".hold"
)

// listeners holds the connections of the node's synchook.Listeners, by name.
//
// They are stored on the shelf of the network connections, so that callers wait across a restart. A version that
// cannot serve them closes everything on that shelf when it starts, so no caller waits for ever after a downgrade.
type listeners struct {
	mu     sync.Mutex
	byName map[string]*listener
}

type listener struct {
	file *os.File
	box  *keeper.Box
	stop func() // ends the serving of a guard, and waits for that; nil until it is served
}

// add stores a duplicate of a connection. The caller holds ls.mu.
func (ls *listeners) add(shelf *keeper.Shelf, name string, conn *os.File) error {
	label, err := sys.MemoryFile("listener", 0, []byte(name))
	if err != nil {
		return err
	}
	defer func() { _ = label.Close() }()
	l := &listener{}
	if l.file, err = duplicate(conn); err != nil {
		return err
	}
	if l.box, err = shelf.Put(conn, label); err != nil {
		return errors.Join(err, l.file.Close())
	}
	if ls.byName == nil {
		ls.byName = map[string]*listener{}
	}
	ls.byName[name] = l
	return nil
}

// drop closes the listeners that match, which releases the calls that wait for them.
func (ls *listeners) drop(match func(name string, l *listener) bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	maps.DeleteFunc(ls.byName, func(name string, l *listener) bool {
		if !match(name, l) {
			return false
		}
		if l.stop != nil {
			l.stop()
		}
		l.box.Drop()
		_ = l.file.Close() // it holds no data
		return true
	})
}

func (ls *listeners) dropNamed(name string) {
	ls.drop(func(other string, _ *listener) bool { return other == name })
}

// adopt passes a duplicate of the connection to one of the Adopt functions of package synchook.
func (l *listener) adopt(as func(*os.File) (*synchook.Listener, error)) (*synchook.Listener, error) {
	f, err := duplicate(l.file)
	if err != nil {
		return nil, err
	}
	return as(f)
}

func duplicate(f *os.File) (dup *os.File, err error) {
	err = sys.Control(f, func(fd int) error {
		fd, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		if err == nil {
			dup = os.NewFile(uintptr(fd), f.Name())
		}
		return err
	})
	return dup, err
}

// inherit takes a set from the shelf of the previous daemon: a network connection, or a listener and its name.
func (d *daemon) inherit(set []*os.File) {
	if len(set) != 2 {
		hangUp(set)
		return
	}
	defer keeper.CloseAll(set)
	d.listeners.mu.Lock()
	defer d.listeners.mu.Unlock()
	name, err := io.ReadAll(io.NewSectionReader(set[1], 0, keeper.MaxName))
	if err == nil {
		err = d.listeners.add(d.shelf, string(name), set[0])
	}
	if err != nil {
		d.log.Error("a pending sync or umount may return early", "op", "sync", "err", err)
	}
}

// resumeListeners serves the inherited guards until ctx ends, and closes a sync listener that no client will serve.
func (d *daemon) resumeListeners(ctx context.Context) {
	if !slices.ContainsFunc(d.current().Mounts, func(m Mount) bool { return m.Dir == "/" }) {
		d.listeners.dropNamed(syncListener)
	}
	d.listeners.mu.Lock()
	defer d.listeners.mu.Unlock()
	for name := range d.listeners.byName {
		if name != syncListener {
			d.startGuard(ctx, name)
		}
	}
}

// listenForSync serves the node's sync listener until ctx ends. The listener lives as long as the root is planned.
func (d *daemon) listenForSync(ctx context.Context, root Mount) {
	defer func() {
		if _, planned := d.current().Mount(root.Name()); !planned {
			d.listeners.dropNamed(syncListener)
		}
	}()
	if _, err := d.followNow(ctx, struct{}{}); err != nil { // a restarted daemon must have all its clients first
		return
	}
	for pause := range retry.Until(ctx, time.Second, time.Minute) {
		l, err := d.openSyncListener(root.Path() + syncListener)
		if err == nil {
			err = errors.Join(l.Serve(ctx, func(ctx context.Context) { d.flushCluster(ctx, "") }), l.Close())
		}
		if ctx.Err() != nil {
			return
		}
		d.listeners.dropNamed(syncListener)
		if err != nil && pause > 2*time.Second { // the loop driver may be loading
			d.log.Error("sync will not wait for CFS servers; use `sync -f`", "op", "sync", "err", err)
		}
	}
}

func (d *daemon) openSyncListener(dir string) (*synchook.Listener, error) {
	d.listeners.mu.Lock()
	defer d.listeners.mu.Unlock()
	if inherited := d.listeners.byName[syncListener]; inherited != nil {
		return inherited.adopt(synchook.AdoptListener)
	}
	Detach(dir) // an earlier listener, whose connection is closed
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	l, err := synchook.Listen(dir)
	if err != nil {
		return nil, err
	}
	if err := d.listeners.add(d.shelf, syncListener, l.File()); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// flushCluster flushes all nodes for sync(2) or umount(2). As on Linux, a failing disk does not fail these calls.
func (d *daemon) flushCluster(ctx context.Context, name string) {
	for range retry.Until(ctx, firstPoll, lastPoll) {
		peers, own := d.flushPeers(ctx, name), d.sync(ctx, syncParams{Flush: true, Name: name, Peer: true})
		if ctx.Err() != nil || own != nil && !errors.As(own, new(unix.Errno)) {
			continue
		}
		if err := errors.Join(peers, own); err != nil {
			d.log.Error("cannot flush data to a disk", "op", "sync", "mount", name, "err", err)
		}
		return
	}
}

// flushForGuard answers the guard of a file system. Only an unmount on the disk's server waits.
func (d *daemon) flushForGuard(ctx context.Context, name string) {
	plan := d.current()
	if m, planned := plan.Mount(name); planned && (m.Node == plan.Self || m.Disk != "") {
		d.flushCluster(ctx, name)
	}
	// While the disk is being shared, programs write to its direct mount.
	if disk, err := unix.Open(Mount{Source: name}.DiskPath(), unix.O_DIRECTORY|unix.O_CLOEXEC, 0); err == nil {
		if err := errors.Join(unix.Syncfs(disk), unix.Close(disk)); err != nil {
			d.log.Error("cannot flush data to a disk", "op", "umount", "mount", name, "err", err)
		}
	}
}

// Hold has PID 1 keep the mount that is open as fd busy, until DropHold or until the file system's client ends.
func (c *Control) Hold(name string, fd int) error {
	dup, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("fcntl", err)
	}
	f := os.NewFile(uintptr(dup), name)
	return errors.Join(c.keep.Put(name+holdSuffix, f), f.Close())
}

// DropHold undoes Hold, if it was called.
func (c *Control) DropHold(name string) error { return c.keep.Drop(name + holdSuffix) }

type guardParams struct {
	Name   string `json:"name"`
	Remove bool   `json:"remove,omitempty"`
}

// OfferGuard stores the connection of a listener from synchook.ListenForUnmount for the next call of Guarded. The cfs
// daemon then delays umount(2) of the file system until all nodes have flushed, even if either daemon restarts.
func (c *Control) OfferGuard(name string, conn *os.File) error {
	return c.keep.Put(name+offerSuffix, conn)
}

// Guarded has the cfs daemon take an offered guard, and reports whether it serves one for the file system.
func (c *Control) Guarded(ctx context.Context, name string) (guarded bool, err error) {
	err = call(ctx, methodGuard, guardParams{Name: name}, &guarded)
	return guarded, err
}

// Unguard closes the guard of a file system. It waits for a daemon that restarts.
func (c *Control) Unguard(ctx context.Context, name string) error {
	if err := c.keep.Drop(name + offerSuffix); err != nil {
		return err
	}
	for range retry.Until(ctx, firstPoll, lastPoll) {
		err := call(ctx, methodGuard, guardParams{Name: name, Remove: true}, new(bool))
		if err == nil || errno.Is(err, errno.NotFound) { // an earlier version has no guards
			return nil
		}
	}
	return context.Cause(ctx)
}

// guard serves methodGuard. A new guard is served until life ends.
func (d *daemon) guard(life context.Context, p guardParams) (bool, error) {
	if p.Remove {
		d.listeners.dropNamed(p.Name)
		return false, nil
	}
	d.listeners.mu.Lock()
	defer d.listeners.mu.Unlock()
	guarded := d.listeners.byName[p.Name] != nil
	offered, err := d.keep.Take(p.Name + offerSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return guarded, nil
	} else if err != nil {
		return false, err
	}
	defer func() { _ = offered.Close() }()
	if !guarded { // otherwise the previous daemon was killed before it dropped the offer
		if err := d.listeners.add(d.shelf, p.Name, offered); err != nil {
			return false, err
		}
		d.startGuard(life, p.Name)
	}
	return true, d.keep.Drop(p.Name + offerSuffix)
}

// startGuard serves a stored guard until its mount is gone or ctx ends. The caller holds listeners.mu.
func (d *daemon) startGuard(ctx context.Context, name string) {
	ctx, cancel := context.WithCancel(ctx)
	stored, closed := d.listeners.byName[name], make(chan struct{})
	stored.stop = func() { cancel(); <-closed }
	d.wg.Go(func() {
		defer cancel()
		l, err := stored.adopt(synchook.AdoptUnmountListener)
		if err == nil {
			err = errors.Join(l.Serve(ctx, func(ctx context.Context) { d.flushForGuard(ctx, name) }), l.Close())
		}
		if close(closed); ctx.Err() == nil {
			d.log.Debug("unmount guard ended", "op", "umount", "mount", name, "err", err)
			d.listeners.drop(func(_ string, l *listener) bool { return l == stored })
		}
	})
}
