package node

import (
	"context"
	"log/slog"

	"ssi/cluster/iod"
	"ssi/internal/keeper"
	"ssi/ipc"
	"ssi/ipc/bound"
	"ssi/ipc/devshm"
	"ssi/ipc/dsm"
	"ssi/ipc/fifo"
	"ssi/ipc/mqueue"
	"ssi/ipc/relay"
	"ssi/ipc/shared"
	"ssi/ipc/shm"
	"ssi/ipc/sysv"
	"ssi/vproc/procfs"
)

// RunIOD is the role iod.
func RunIOD(log *slog.Logger, stateDir string) int { return iod.Run(log, stateDir, assembleIOD) }

// awaitView is procfs.AwaitView for a part.
func awaitView(keep *keeper.Client) func(context.Context, func() error) error {
	return func(ctx context.Context, f func() error) error { return procfs.AwaitView(ctx, keep, f) }
}

// assembleIOD says what that role does.
func assembleIOD(h *iod.Host) (parts []iod.Part, err error) {
	pages, err := dsm.New(h)
	if err != nil {
		return nil, err
	}
	segments := shm.New(h, pages)
	parts = append(parts, iod.Part{Name: "shared memory", Run: pages.Run},
		iod.Part{Name: "segments", Run: segments.Run})
	objects, err := sysv.New(h, segments)
	if err != nil {
		return nil, err
	}
	parts = append(parts, iod.Part{Name: "System V IPC", Run: objects.Run, Status: objects.Status},
		devshm.New(h, pages, awaitView(h.Keep)).Part())

	links := relay.New(h, func(f func() error) error { return procfs.InView(h.Keep, f) })
	parts = append(parts, links.Part(), bound.New(h, links), fifo.New(h, links))

	queues, err := mqueue.New(h)
	if err != nil {
		return nil, err
	}
	sockets, err := shared.New(h, links, func(f func() error) error { return procfs.InView(h.Keep, f) })
	if err != nil {
		return nil, err
	}
	parts = append(parts, queues, sockets)

	ipc.Register(h)

	devices, err := newDevices(h)
	if err != nil {
		return nil, err
	}
	parts = append(parts, iod.Part{Name: "devices", Run: devices.Run})

	return parts, nil
}
