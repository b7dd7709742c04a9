package supervise

import (
	"os"

	"ssi/internal/keeper"
)

// ShuttingDown reports whether the machine is shutting down. The cfs daemon then exits before the node daemon.
func ShuttingDown() bool {
	_, err := os.Stat(keeper.EndMark)
	return err == nil
}

// HandoverEnded reports whether the machine is shutting down and the time for handing over its disks has passed.
func HandoverEnded() bool {
	_, err := os.Stat(keeper.HandOverMark)
	return err != nil && ShuttingDown()
}
