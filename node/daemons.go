package node

import (
	"os"
	"path/filepath"

	"ssi/internal/api"
	"ssi/internal/keeper"
)

// daemonStatus reports the daemons whose heartbeats PID 1 is missing.
func daemonStatus() api.PartInfo {
	hung, _ := os.ReadFile(filepath.Join(keeper.RunDir, keeper.HungFile)) // an older PID 1 writes no list
	if len(hung) == 0 {
		return api.PartInfo{}
	}
	return api.PartInfo{Wrong: "not responding: " + string(hung),
		Todo: "wait for the automatic restart, then see the goroutine stacks in " + keeper.StacksDir}
}
