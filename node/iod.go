package node

import (
	"log/slog"

	"ssi/cluster/iod"
)

// RunIOD is the role iod.
func RunIOD(log *slog.Logger, stateDir string) int { return iod.Run(log, stateDir, assembleIOD) }

// assembleIOD says what that role does.
func assembleIOD(h *iod.Host) (parts []iod.Part, err error) {
	// System V semaphores and message queues

	// shared memory

	// sockets and fifos

	// POSIX message queues, names of sockets

	// devices

	return parts, nil
}
