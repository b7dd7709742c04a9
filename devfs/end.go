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
			if !remote.OfOthers(path) || !connected(path) {
				continue
			}
			fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
			if err == nil {
				// The first syncs the file system on it, too, but tells of no error, and leaves the cache of the drive
				// alone: blkdev_flushbuf in block/ioctl.c.
				err = errors.Join(unix.IoctlSetInt(fd, unix.BLKFLSBUF, 0), unix.Fsync(fd), unix.Close(fd))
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

// connected reports whether a device of nbd has a server, or is a partition of one.
func connected(path string) bool {
	size, _ := os.ReadFile("/sys/class/block/" + filepath.Base(path) + "/size") // else it has gone
	return len(size) > 0 && string(size) != "0\n"
}

func machineEnds() bool {
	_, err := os.Stat(keeper.EndMark)
	return err == nil
}
