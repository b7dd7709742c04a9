package node

import (
	"context"
	"os"

	"ssi/internal/api"
	"ssi/internal/keeper"
	"ssi/vproc/locktab"
)

// lockSources returns the daemons that manage file locks.
func (n *role) lockSources() []locktab.Source { return []locktab.Source{n.files.FileLocks, shmLocks} }

// shmLocks returns the locks on this node's files in /dev/shm.
func shmLocks(ctx context.Context) (all api.FileLocks, err error) {
	if _, absent := os.Stat(keeper.IODSocket); absent == nil {
		err = api.Ask(ctx, keeper.IODSocket, api.MethodFileLocks, struct{}{}, &all)
	}
	return all, err
}

// sharedMounts returns the mount points of the file systems that ssi shares between nodes.
func (n *role) sharedMounts() []string {
	dirs := []string{"/dev/shm"}
	for _, m := range n.files.Plan().Mounts {
		dirs = append(dirs, m.Dir)
	}
	return dirs
}
