package devfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"ssi/devfs/remote"
	"ssi/internal/keeper"
)

// Flush is for the node daemon, before it leaves the cluster. If the machine ends, it writes what file systems have
// cached for disks of other nodes: when they are unmounted there is no way there any more.
func Flush(ctx context.Context) error {
	if !machineEnds() {
		return nil
	}
	done := make(chan error, 1)
	go func() { // it ends with the process, if a disk waits for its node
		var failed error
		all, _ := filepath.Glob("/dev/nbd*") // the pattern is good
		for _, path := range all {
			if !remote.OfOthers(path) {
				continue
			}
			fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
			if err == nil { // which syncs the file system on it, too: blkdev_flushbuf in block/ioctl.c
				err = errors.Join(unix.IoctlSetInt(fd, unix.BLKFLSBUF, 0), unix.Close(fd))
			}
			if err != nil {
				failed = errors.Join(failed, fmt.Errorf("flush %s: %w", path, err))
			}
		}
		done <- failed
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("flush the disks of other nodes: %w", context.Cause(ctx))
	}
}

func machineEnds() bool {
	_, err := os.Stat(keeper.EndMark)
	return err == nil
}
