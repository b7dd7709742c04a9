package node

import (
	"context"
	"log/slog"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/call"
	"ssi/internal/futex"
	"ssi/internal/special"
	"ssi/ipc"
	"ssi/ipc/bound"
	"ssi/ipc/devshm"
	"ssi/ipc/dsm"
	"ssi/ipc/fifo"
	"ssi/ipc/mqueue"
	"ssi/ipc/names"
	"ssi/ipc/relay"
	"ssi/ipc/shared"
	"ssi/ipc/shm"
	"ssi/ipc/sysv"
	"ssi/vproc/postcopy"
	"ssi/vproc/procfs"
)

// RunIOD is the role iod.
func RunIOD(log *slog.Logger, stateDir string) int { return iod.Run(log, stateDir, assembleIOD) }

// assembleIOD says what that role does. It does what it can: programs wait for it in calls as plain as listen(2).
func assembleIOD(h *iod.Host) []iod.Part {
	var parts []iod.Part
	add := func(name string, made []iod.Part, err error) {
		if err != nil {
			made = []iod.Part{iod.Missing(h, name, err)}
		}
		parts = append(parts, made...)
	}
	inView := func(f func() error) error { return procfs.InView(h.Keep, f) }

	tables := names.NewService(h)
	parts = append(parts, iod.Part{Name: "IPC names", Run: tables.Run})
	objects, err := newObjects(h, tables)
	add("shared memory and System V IPC", objects, err)
	queues, err := mqueue.New(h)
	add("POSIX message queues", []iod.Part{queues}, err)

	links := relay.New(h, inView)
	parts = append(parts, links.Part(), bound.New(h, links), fifo.New(h, links))
	sockets, err := shared.New(h, links, inView)
	add("the names of sockets", []iod.Part{sockets}, err)
	add("the recovery of sockets and FIFOs", nil, links.Recover())

	devices, err := newDevices(h)
	add("devices", []iod.Part{{Name: "devices", Run: devices.Run, InUse: devices.InUse,
		Volatile: devices.Volatile}}, err)

	h.API.Handle(special.MethodWake, special.Serve(func(_ context.Context, w futex.Word) error { return w.Wake() }))
	h.Calls.HandleCommand(unix.SYS_MADVISE, 2, unix.MADV_WIPEONFORK, postcopy.WipeOnFork)
	h.Calls.HandleCommand(unix.SYS_MADVISE, 2, call.GuardInstall, postcopy.InstallGuard)
	h.Calls.Handle(unix.SYS_PROCESS_MADVISE, postcopy.InstallGuard)
	h.Calls.Handle(unix.SYS_IO_URING_SETUP, postcopy.SetUpRing)
	ipc.Register(h)
	return parts
}

// newObjects makes the parts of System V and of shared memory. It must come first; see sysv.NewLauncher.
func newObjects(h *iod.Host, tables *names.Service) ([]iod.Part, error) {
	launcher, err := sysv.NewLauncher()
	if err != nil {
		return nil, err
	}
	pages, err := dsm.New(h)
	if err != nil {
		launcher.Close()
		return nil, err
	}
	segments := shm.New(h, pages)
	files := devshm.New(h, tables, pages, func(ctx context.Context, f func() error) error {
		return procfs.AwaitView(ctx, h.Keep, f)
	})
	parts := []iod.Part{{Name: "shared memory", Run: pages.Run, InUse: pages.InUse, Volatile: pages.Volatile},
		{Name: "segments", Run: segments.Run, Volatile: segments.Volatile}, files.Part()}
	objects, err := sysv.New(h, tables, launcher, segments)
	if err != nil {
		launcher.Close()
		return append(parts, iod.Missing(h, "System V IPC", err)), nil
	}
	segments.SetPlaces(objects)
	return append(parts, iod.Part{Name: "System V IPC", Run: objects.Run, Status: objects.Status,
		InUse: objects.InUse}), nil
}
