package cfs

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
)

// openOfUsers opens a file of /proc/thread-self as a thread does in the mount namespace of people.
func (r *Root) openOfUsers(ctx context.Context, name string) (f *os.File, err error) {
	plain, err := os.Open("/proc") // that of the users may need this daemon
	if err != nil {
		return nil, err
	}
	defer func() { _ = plain.Close() }()
	err = r.View(ctx, func() error {
		fd, err := unix.Openat(int(plain.Fd()), "thread-self/"+name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err == nil {
			f = os.NewFile(uintptr(fd), name)
		}
		return err
	})
	return f, err
}

func (r *Root) openMounts(ctx context.Context) (mountTable, error) {
	f, err := r.openOfUsers(ctx, "mountinfo")
	return mountTable{f}, err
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

// has reports whether one of these files is in the root of users.
func (r *Root) has(ctx context.Context, paths ...string) (found bool) {
	return r.View(ctx, func() error {
		found = slices.ContainsFunc(paths, func(path string) bool { _, err := os.Stat(path); return err == nil })
		return nil
	}) == nil && found
}

// enterUsers has the calling thread live in the mount namespace of descriptor 3 for good, and closes that.
func enterUsers() error {
	const users = 3
	runtime.LockOSThread()
	if err := errors.Join(unix.Unshare(unix.CLONE_FS), unix.Setns(users, unix.CLONE_NEWNS)); err != nil {
		return fmt.Errorf("enter the shared root: %w", err)
	}
	return unix.Close(users)
}

// Rooted reports whether users of this machine have the shared root, and whether the distribution's services are to
// run.
func Rooted() (services, rooted bool) {
	b, err := os.ReadFile(api.RootMark)
	return string(b) == "true", err == nil
}
