package cfsd

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"
	"time"

	"ssi/cfs/internal/blockdev"
	"ssi/cfs/internal/stall"
	"ssi/cfs/reserve"
)

// DeviceDir has a link to the device of each served disk.
const DeviceDir = "/run/ssi/disks"

// watchDisk maintains e.silent. It returns when ended is closed and the disk is not stalled, because unmounting a
// stalled disk would block the node daemon.
//
// A mirror stalls if either of its disks hangs, or if DRBD has suspended it. The node daemons find the cause.
func (d *daemon) watchDisk(m Mount, e *export, ended <-chan struct{}) {
	link := filepath.Join(DeviceDir, m.Name())
	stall.Watch(context.Background(), ended, func() stall.Sample {
		s := stall.Read(cmp.Or(stall.Number(link), m.Dev)) // Btrfs has an anonymous Dev
		if now, _ := d.current().Mount(m.Name()); now.Shared.Mirrored() {
			s.Busy = s.Busy || suspended(m)
		} else if now.Shared.Reserved() {
			s.Probe = link
		}
		return s
	}, func(silent time.Duration) { e.silent.Store(int64(silent)) })
}

// suspended reports whether a disk is a suspended DRBD device, whose new requests do not count as in flight.
func suspended(m Mount) bool {
	device, found := mirrorDevice(m)
	s, _ := device.State() // the node daemon reports errors
	return found && s.Suspended
}

// hasUnregisteredPath reports whether a served multipath disk has a path that its reservation rejects.
func hasUnregisteredPath(m Mount) bool {
	dir, err := blockdev.Of(filepath.Join(DeviceDir, m.Name()))
	return err == nil && dir.OnMultipath() && slices.ContainsFunc(dir.Paths(), func(path blockdev.Dir) bool {
		return reserve.Unregistered(reserve.Device(path.Device()))
	})
}
