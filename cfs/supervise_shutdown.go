package cfs

import (
	"os"

	"ssi/internal/keeper"
)

// machineEnds reports whether it does. The role cfs ends before this daemon then.
func machineEnds() bool {
	_, err := os.Stat(keeper.EndMark)
	return err == nil
}

// handedOver reports whether the machine ends, and the time for that is over.
func handedOver() bool {
	_, err := os.Stat(keeper.HandOverMark)
	return err != nil && machineEnds()
}
