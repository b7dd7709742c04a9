package node

import (
	"context"
	"os"
	"time"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/keeper"
)

// sysvFileTime is a little less than the mount daemon waits for a file.
const sysvFileTime = 2500 * time.Millisecond

// sysvFile returns a file of /proc/sysvipc with the objects of all nodes, or nil if a node does not answer. On a node
// without cluster-wide System V IPC it returns the kernel's file.
func sysvFile(name string) []byte {
	ctx, cancel := context.WithTimeout(context.Background(), sysvFileTime)
	defer cancel()
	f := api.SysVFile{Name: name}
	err := api.Ask(ctx, keeper.IODSocket, api.MethodSysVFile, f, &f)
	if err == nil {
		return []byte(f.Text)
	}
	if _, absent := os.Stat(keeper.IODSocket); absent == nil && !errno.Is(err, errno.NotFound) {
		return nil
	}
	own, _ := os.ReadFile("/proc/sysvipc/" + name) // nil after an error
	return own
}
