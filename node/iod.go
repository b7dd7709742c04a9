package node

import (
	"log/slog"

	"ssi/cluster/iod"
	"ssi/ipc/mqueue"
	"ssi/ipc/relay"
	"ssi/ipc/sysv"
	"ssi/vproc/procfs"
)

// RunIOD is the role iod.
func RunIOD(log *slog.Logger, stateDir string) int { return iod.Run(log, stateDir, assembleIOD) }

// assembleIOD says what that role does.
func assembleIOD(h *iod.Host) (parts []iod.Part, err error) {
	objects, err := sysv.New(h)
	if err != nil {
		return nil, err
	}
	parts = append(parts, iod.Part{Name: "System V IPC", Run: objects.Run, Status: objects.Status})

	// shared memory

	links := relay.New(h, func(f func() error) error { return procfs.InView(h.Keep, f) })
	parts = append(parts, links.Part())

	queues, err := mqueue.New(h)
	if err != nil {
		return nil, err
	}
	parts = append(parts, queues)

	// devices

	return parts, nil
}
