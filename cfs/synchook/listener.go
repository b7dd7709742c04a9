package synchook

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
)

const (
	// syncfsMinor is the FUSE protocol version of Linux 6.18, which sends FUSE_SYNCFS to fuseblk mounts.
	syncfsMinor = 45
	// loopAttempts is how often another process may take the free loop device first.
	loopAttempts = 16
)

// NeedsListener reports whether a kernel that has agreed to these terms needs a Listener in addition to a Hook.
func NeedsListener(t fuse.Terms) bool { return t.Minor >= syncfsMinor }

// Listener is an empty fuseblk mount through which the kernel reports sync(2).
type Listener struct {
	conn  *fuse.Conn
	event fuse.Op // the request that Serve reports
}

// Listen mounts a Listener on the directory dir. Close the Listener and all duplicates of File before unmounting dir:
// the unmount waits for a connection that is still open.
func Listen(dir string) (*Listener, error) {
	loop, err := emptyLoopDevice()
	if err != nil {
		return nil, fmt.Errorf("create a loop device: %w", err)
	}
	defer func() { _ = loop.Close() }()
	conn, mount, err := fuse.MakeBlock(loop.Name(), "cfs-sync")
	if err != nil {
		return nil, err
	}
	defer func() { _ = mount.Close() }()
	if err := unix.MoveMount(int(mount.Fd()), "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return nil, errors.Join(fmt.Errorf("mount %s: %w", dir, err), conn.Close())
	}
	return &Listener{conn, fuse.Syncfs}, nil
}

// AdoptListener takes over the File of an earlier process, including the calls that wait for it. It takes f.
func AdoptListener(f *os.File) (*Listener, error) {
	conn, err := fuse.Adopt(f, fuse.Terms{})
	if err != nil {
		return nil, err
	}
	if err := conn.Resend(); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return &Listener{conn, fuse.Syncfs}, nil
}

// File returns the connection. While a duplicate of it is open, sync waits for some process to serve it.
func (l *Listener) File() *os.File { return l.conn.File() }

// Close closes the connection.
func (l *Listener) Close() error { return l.conn.Close() }

// Serve calls flush for each reported call until ctx ends or the mount is gone. Calls may be concurrent.
func (l *Listener) Serve(ctx context.Context, flush func(context.Context)) error {
	return l.conn.ServeInline(ctx, func(r *fuse.Request) {
		switch r.Op {
		case l.event:
			r.Detach()
			if flush(ctx); ctx.Err() == nil {
				r.Error(0)
			}
		case fuse.Getattr:
			r.Attr(&fuse.Attr{Mode: unix.S_IFDIR, Nlink: 2}, forever)
		case fuse.Statfs:
			r.Statfs(&unix.Statfs_t{})
		default:
			r.Error(unix.ENOSYS)
		}
	}, func() {})
}

// emptyLoopDevice opens a loop device of size zero, which is released with its last user.
func emptyLoopDevice() (*os.File, error) {
	control, err := os.Open("/dev/loop-control")
	if err != nil {
		return nil, err
	}
	defer func() { _ = control.Close() }()
	backing, err := unix.MemfdCreate("cfs-sync", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	defer func() { _ = unix.Close(backing) }()
	config := unix.LoopConfig{Fd: uint32(backing), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR}}
	for range loopAttempts {
		var number int
		var loop *os.File
		if number, err = unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE); err != nil {
			break
		}
		if loop, err = os.OpenFile(fmt.Sprintf("/dev/loop%d", number), os.O_RDWR, 0); err != nil {
			break
		}
		if err = unix.IoctlLoopConfigure(int(loop.Fd()), &config); err == nil {
			reader, err := os.Open(loop.Name()) // some kernels refuse to mount a device that has a writer
			_ = loop.Close()
			return reader, err
		}
		_ = loop.Close()
	}
	return nil, err
}
