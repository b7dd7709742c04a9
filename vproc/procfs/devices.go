package procfs

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"time"

	"ssi/internal/api"
	"ssi/internal/ctxnode"
	"ssi/internal/keeper"
	"ssi/internal/retry"
)

// devicesWait is how long who follows /cluster/nodeN/dev waits for the role iod, which starts after the first command.
const devicesWait = 20 * time.Second

// devicesToCome reports whether this node has that role, and it has not mounted the devices of the others yet.
func devicesToCome() bool {
	if _, err := os.Stat(api.DevicesMark); err == nil {
		return false
	}
	_, err := os.Stat(keeper.IODSocket)
	return err == nil
}

// nameLocalDev gives /dev the name by which /cluster/nodeN/dev leads there whatever the context node is.
func nameLocalDev() error {
	if err := os.Symlink(".", ctxnode.LocalDir); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// AwaitDevices waits until the devices of the other nodes are mounted, within devicesWait.
func AwaitDevices(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, devicesWait)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, setupPoll) {
		if !devicesToCome() {
			return
		}
	}
}
