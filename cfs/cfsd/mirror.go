package cfsd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"ssi/cfs/drbd"
	"ssi/cfs/mirror"
	"ssi/internal/keeper"
	"ssi/internal/retry"
)

// markPath is a symbolic link whose target is the mirror.Mark of a device.
func markPath(d drbd.Device) string { return fmt.Sprintf("%s/drbd%d.outdated", keeper.RunDir, d) }

// ReadMark returns the mark of a mirror.
func ReadMark(d drbd.Device) mirror.Mark {
	target, _ := os.Readlink(markPath(d)) // there is no mark
	return mirror.Mark(target)
}

// WriteMark sets the mark of a mirror. The mark outlasts both daemons, but not a reboot.
func WriteMark(d drbd.Device, mark mirror.Mark) error {
	if err := os.Remove(markPath(d)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if mark == mirror.NoMark {
		return nil
	}
	return os.Symlink(string(mark), markPath(d))
}

// AwaitReplicated waits until every leg that could be served has the writes that preceded a drbd.Barrier. After a
// disk has failed, that lasts until the node daemon has recorded the failure.
func AwaitReplicated(ctx context.Context, d drbd.Device) error {
	replicated := func() bool {
		s, err := d.State()
		return err == nil && s.IsUp() && mirror.Replicated(s, ReadMark(d))
	}
	if replicated() { // also for the last checkpoint, when ctx has ended
		return nil
	}
	for range retry.Until(ctx, time.Millisecond, stallPoll) {
		if replicated() {
			return nil
		}
	}
	return fmt.Errorf("wait for the record of a failed leg of %s: %w", d.Path(), context.Cause(ctx))
}

// mirrorDevice returns the DRBD device of a served disk.
func mirrorDevice(m Mount) (drbd.Device, bool) {
	path, _ := os.Readlink(filepath.Join(DeviceDir, m.Name())) // not every disk has a link
	return drbd.ParsePath(path)
}

// replicator returns the server.Config.Replicate of a disk whose server runs until ctx ends, or nil if the disk is
// not a mirror.
func (d *daemon) replicator(ctx context.Context, m Mount) func(dir int) error {
	device, found := mirrorDevice(m)
	if !found || !drbd.Prepared() {
		return nil
	}
	var barrier drbd.Barrier
	return func(dir int) error {
		if err := barrier.Wait(dir); err != nil || !d.current().Marks {
			return err
		}
		return AwaitReplicated(ctx, device)
	}
}
