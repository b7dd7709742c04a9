package client

import (
	"context"
	"errors"
	"os"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/sys"
)

// ProbeStacks runs the check of kernel symbols that a client runs at mount time, on an empty file system that is not
// attached anywhere. It needs CAP_SYS_ADMIN.
func ProbeStacks(ctx context.Context) error {
	proc, err := openKernelProc()
	if err != nil {
		return os.NewSyscallError("mount proc", err)
	}
	defer func() { _ = unix.Close(proc) }()
	conn, mount, err := fuse.Make("probe", "cfs-probe", 0, fuse.Terms{})
	if err != nil {
		return err
	}
	defer func() { _ = mount.Close() }()
	var device int
	_ = sys.Control(conn.File(), func(fd int) error { device = fd; return nil }) // the file is open
	ctx, cancel := context.WithCancel(ctx)
	var prober errgroup.Group
	prober.Go(func() error {
		defer cancel()
		return sys.OnThread(func() error {
			// If this thread shared the connection, a killed process would wait for its own answer forever.
			if err := unix.CloseRange(uint(device), uint(device), unix.CLOSE_RANGE_UNSHARE); err != nil {
				return os.NewSyscallError("close_range", err)
			}
			return openForProbe(mount)
		})
	})
	c := &Client{proc: proc}
	err = conn.ServeInline(ctx, func(r *fuse.Request) {
		if r.Op != fuse.Getattr {
			r.Error(unix.ENOSYS)
			return
		}
		c.probeStacks = append(c.probeStacks, c.callerStack(r.PID)...)
		r.Attr(&fuse.Attr{Mode: unix.S_IFDIR | 0o700, Nlink: 2}, 0)
	}, cancel)
	if err = errors.Join(err, conn.Close(), prober.Wait()); err == nil && !c.probeStacks.passesProbe() {
		return errors.New(unusableStacks)
	}
	return err
}

// openKernelProc opens a new proc(5) of the caller's PID namespace. In a cluster, /proc is not the kernel's own.
func openKernelProc() (int, error) {
	fs, err := unix.Fsopen("proc", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return 0, err
	}
	defer func() { _ = unix.Close(fs) }()
	if err := unix.FsconfigCreate(fs); err != nil {
		return 0, err
	}
	return unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, 0)
}
