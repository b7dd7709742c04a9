package synchook

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// counters stands for a client with a write cache. Its flush never blocks, so it cannot stall the host's sync.
type counters struct {
	written, durable atomic.Int64
	fail             atomic.Bool
}

func (c *counters) flush(context.Context) error {
	if c.fail.Load() {
		return unix.ENOSPC
	}
	c.durable.Store(c.written.Load())
	return nil
}

// check writes, calls sync, and expects the write to be durable.
func (c *counters) check(t *testing.T, sync func() error) {
	t.Helper()
	written := c.written.Add(1)
	if err := sync(); err != nil || c.durable.Load() < written {
		t.Errorf("write %d: sync returned %v with %d durable", written, err, c.durable.Load())
	}
}

// hookedMount is an empty file system with a Hook.
type hookedMount struct {
	counters
	conn  *fuse.Conn
	mount *os.File
	root  int
	pins  []int
	hook  *Hook
	stop  func()
}

func newHookedMount(t *testing.T) *hookedMount {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("skipped: mounting needs root")
	}
	m := &hookedMount{}
	var err error
	m.conn, m.mount, err = fuse.Make("test", "test", 0, fuse.Terms{Flags: fuse.ExplicitInvalData})
	testkit.Must(t, err)
	t.Cleanup(func() {
		err := m.hook.Remove(false)
		m.stop()
		err = errors.Join(err, m.conn.Close(), m.mount.Close())
		for _, fd := range m.pins {
			err = errors.Join(err, unix.Close(fd))
		}
		testkit.Must(t, err)
	})
	m.start(t)
	m.root, err = unix.Openat(int(m.mount.Fd()), ".", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	testkit.Must(t, err)
	m.pins = append(m.pins, m.root)
	return m
}

// start serves the mount with a new Hook, as a restarted daemon does.
func (m *hookedMount) start(t *testing.T) {
	t.Helper()
	hook := New(Config{Flush: m.flush, Log: slog.Default(), Pin: func(_ string, f *os.File) error {
		fd, err := unix.Dup(int(f.Fd()))
		m.pins = append(m.pins, fd)
		return err
	}})
	testkit.Must(t, m.conn.Resend())
	serving, stopServing := context.WithCancel(context.Background())
	running, stopRunning := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := m.conn.ServeInline(serving, func(r *fuse.Request) {
			switch {
			case hook.Handle(r):
			case r.Op == fuse.Getattr:
				r.Attr(&fuse.Attr{Mode: unix.S_IFDIR | 0o755, Nlink: 2}, forever)
			default:
				r.Error(unix.ENOSYS)
			}
		}, stopRunning); err != nil {
			t.Error(err)
		}
	})
	wg.Go(func() { hook.Run(running, m.mount); stopServing() })
	m.hook, m.stop = hook, func() { stopRunning(); wg.Wait() }
	testkit.Eventually(t, "an inode is dirty", func() bool {
		select {
		case <-hook.Ready():
			return true
		default:
			return false
		}
	})
}

func (m *hookedMount) syncfs() error { return unix.Syncfs(m.root) }

func TestSyncfsWaitsAcrossRestarts(t *testing.T) {
	m := newHookedMount(t)
	var callers sync.WaitGroup
	defer callers.Wait()
	for range 4 {
		callers.Go(func() {
			for range 40 {
				m.check(t, m.syncfs)
			}
		})
	}
	for range 10 {
		m.check(t, m.syncfs)
		m.stop()
		m.start(t)
	}
}

func TestSyncfsReportsErrors(t *testing.T) {
	m := newHookedMount(t)
	m.fail.Store(true)
	for range 3 {
		if err := m.syncfs(); !errors.Is(err, unix.EIO) {
			t.Errorf("syncfs returned %v, want EIO", err)
		}
	}
	m.fail.Store(false)
	_ = m.syncfs() // reports any flush that another process's sync has caused meanwhile
	m.check(t, m.syncfs)
}

func TestSyncWaits(t *testing.T) {
	m := newHookedMount(t)
	syncAll := func() error { unix.Sync(); return nil }
	if !NeedsListener(m.conn.Terms()) {
		m.check(t, syncAll)
		return
	}
	dir := t.TempDir()
	first, err := Listen(dir)
	testkit.Must(t, err)
	defer func() { testkit.Must(t, errors.Join(first.Close(), unix.Unmount(dir, unix.MNT_DETACH))) }()
	l, err := AdoptListener(first.File())
	testkit.Must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var c counters
	served := make(chan error, 1)
	go func() { served <- l.Serve(ctx, func(ctx context.Context) { _ = c.flush(ctx) }) }()
	c.check(t, syncAll)
	cancel()
	testkit.Must(t, <-served)
}

func TestSyncBeforeUnmount(t *testing.T) {
	testkit.NeedRoot(t, "it mounts")
	parent, dir := t.TempDir(), t.TempDir()
	var c counters
	testkit.Must(t, sys.OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return err
		}
		if err := errors.Join(unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""),
			unix.Mount("parent", parent, "tmpfs", 0, ""), unix.Mount("", parent, "", unix.MS_SHARED, ""),
			os.Mkdir(parent+"/disk", 0o700), unix.Mount("disk", parent+"/disk", "tmpfs", 0, "")); err != nil {
			return err
		}
		tree, err := unix.OpenTree(unix.AT_FDCWD, parent, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		if err != nil {
			return err
		}
		defer Detach(dir)
		l, err := ListenForUnmount(tree, "disk", dir)
		if err = errors.Join(err, unix.Close(tree)); err != nil {
			return err
		}
		ctx, cancel := context.WithCancel(t.Context())
		served := make(chan error, 1)
		go func() { served <- l.Serve(ctx, func(ctx context.Context) { _ = c.flush(ctx) }) }()
		c.check(t, func() error { return unix.Unmount(parent+"/disk", 0) })
		cancel()
		return errors.Join(<-served, l.Close())
	}))
}
