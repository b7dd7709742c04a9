package drbd

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// barrierFile is the file that a Barrier overwrites.
const barrierFile = "barrier"

// Barrier waits for the peer to flush its disk cache.
//
// DRBD completes a flush without data, which is how fdatasync(2) ends if no metadata has changed, before the peer has
// carried it out (drbd_process_write_request in drivers/block/drbd/drbd_req.c). But the peer flushes before it starts
// any later write (receive_Barrier in drbd_receiver.c), so it is enough to wait for one more write.
//
// The zero value is ready for use. Concurrent calls share a write.
type Barrier struct {
	started atomic.Uint64 // number of writes

	mu       sync.Mutex
	finished uint64 // the last write that succeeded
}

// Wait returns when the writes that completed before the call are on the peer's disk, if the peer is connected. dir is
// a private directory in the file system on the device.
func (b *Barrier) Wait(dir int) error {
	earlier := b.started.Load()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.finished > earlier {
		return nil
	}
	number := b.started.Add(1)
	err := overwrite(dir)
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) { // a journal commit is slower, but needs no room
		if err = unix.Fchmod(dir, 0o700); err == nil {
			err = unix.Fsync(dir)
		}
	}
	if err != nil && !errors.Is(err, unix.EROFS) { // a remount has ended with a write of the superblock
		return fmt.Errorf("wait for the other leg's disk cache: %w", err)
	}
	b.finished = number
	return nil
}

// overwrite sends one block to the device and waits for it, without a flush or a journal commit.
func overwrite(dir int) error {
	fd, err := unix.Openat(dir, barrierFile, unix.O_WRONLY|unix.O_CREAT|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return err
	}
	if _, err = unix.Pwrite(fd, make([]byte, superblockSize), 0); err == nil {
		err = unix.SyncFileRange(fd, 0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT)
	}
	return errors.Join(err, unix.Close(fd))
}
