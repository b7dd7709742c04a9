package mounts

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// Namespace is the mount namespace of user processes.
type Namespace struct {
	// Do calls f on a thread in the namespace. It waits until the namespace exists.
	Do func(ctx context.Context, f func() error) error
}

// namespaceOf returns the Namespace of an open /proc/PID/ns/mnt.
func namespaceOf(file *os.File) *Namespace {
	return &Namespace{Do: func(_ context.Context, f func() error) error {
		return sys.OnThread(func() error {
			err := errors.Join(unix.Unshare(unix.CLONE_FS), unix.Setns(int(file.Fd()), unix.CLONE_NEWNS))
			if err != nil {
				return err
			}
			return f()
		})
	}}
}

// OpenProc opens /proc/thread-self/name for a thread in the namespace.
func (ns *Namespace) OpenProc(ctx context.Context, name string) (f *os.File, err error) {
	plain, err := os.Open("/proc") // the users' /proc may depend on this daemon
	if err != nil {
		return nil, err
	}
	defer func() { _ = plain.Close() }()
	err = ns.Do(ctx, func() error {
		fd, err := unix.Openat(int(plain.Fd()), "thread-self/"+name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err == nil {
			f = os.NewFile(uintptr(fd), name)
		}
		return err
	})
	return f, err
}

// OpenTable opens the namespace's mount table. The caller closes it.
func (ns *Namespace) OpenTable(ctx context.Context) (Table, error) {
	f, err := ns.OpenProc(ctx, "mountinfo")
	return Table{f, new(parsedTable)}, err
}

// Mounts returns the current mounts of the namespace.
func (ns *Namespace) Mounts(ctx context.Context) ([]proc.Mount, error) {
	table, err := ns.OpenTable(ctx)
	if err != nil {
		return nil, err
	}
	all, err := table.Mounts()
	return all, errors.Join(err, table.Close())
}

// hasAny reports whether any of the paths exists in the namespace.
func (ns *Namespace) hasAny(ctx context.Context, paths ...string) (found bool) {
	return ns.Do(ctx, func() error {
		found = slices.ContainsFunc(paths, func(path string) bool { _, err := os.Stat(path); return err == nil })
		return nil
	}) == nil && found
}

// EnterInherited permanently moves the calling thread into the mount namespace of descriptor 3, and closes the
// descriptor.
func EnterInherited() error {
	const users = 3
	runtime.LockOSThread()
	if err := errors.Join(unix.Unshare(unix.CLONE_FS), unix.Setns(users, unix.CLONE_NEWNS)); err != nil {
		return fmt.Errorf("enter the shared root: %w", err)
	}
	return unix.Close(users)
}

// Rooted reports whether the distribution's services should run, and whether user processes on this machine have the
// shared root.
func Rooted() (services, rooted bool) {
	b, err := os.ReadFile(api.RootMark)
	return string(b) == "true", err == nil
}
