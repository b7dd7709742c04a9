package storage

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"ssi/cfs/internal/blockdev"
	"ssi/cfs/reserve"
)

// pathWatch finds the paths of served multipath disks that are not registered, because they were added or repaired
// after the epoch began. The disk rejects writes over them.
//
// The server must not simply register such a path: if it had been fenced meanwhile, its mount could write again. It
// starts a new epoch instead.
type pathWatch struct {
	mu    sync.Mutex
	disks map[reserve.Keys]*watchedDisk
}

// watchedDisk is used only by the mover of its disk.
type watchedDisk struct {
	tenure     uint32
	registered map[blockdev.Dir]bool // the paths that were found registered in that epoch
	next       time.Time             // limits the epochs that a path causes if it cannot be registered
	useless    []blockdev.Dir        // the paths with which a claim has failed by reserve.ErrUselessPath
}

func (w *pathWatch) disk(keys reserve.Keys) *watchedDisk {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.disks == nil {
		w.disks = map[reserve.Keys]*watchedDisk{}
	}
	if w.disks[keys] == nil {
		w.disks[keys] = &watchedDisk{}
	}
	return w.disks[keys]
}

// findUnregistered returns a working path of a device that lacks the epoch's registration, or "".
func (w *pathWatch) findUnregistered(dir blockdev.Dir, keys reserve.Keys, tenure uint32, now time.Time) string {
	d := w.disk(keys)
	if !dir.OnMultipath() || now.Before(d.next) {
		return ""
	}
	known := d.registered
	if d.tenure != tenure {
		known = nil
	}
	d.tenure, d.registered = tenure, map[blockdev.Dir]bool{} // a path that returns is checked again
	for _, path := range dir.Paths() {
		var err error
		if !known[path] {
			err = keys.Confirm(reserve.Device(path.Device()), tenure)
		}
		if d.registered[path] = err == nil; errors.Is(err, reserve.ErrConflict) {
			d.next = now.Add(retryDelay)
			return path.Device()
		}
	}
	return ""
}

// claim calls f, unless that has failed with the same paths because one cannot write. The disk is mounted, and every
// attempt would make writes fail for a moment.
func (w *pathWatch) claim(dir blockdev.Dir, keys reserve.Keys, f func() error) error {
	d, paths := w.disk(keys), dir.Paths()
	if d.useless != nil && slices.Equal(d.useless, paths) {
		return reserve.ErrUselessPath
	}
	err := f()
	if errors.Is(err, reserve.ErrUselessPath) {
		d.useless = paths
	}
	return err
}

// checkNotPath returns an error if a device must be left to multipathd.
func checkNotPath(device string) error {
	dir, err := blockdev.Of(device)
	if err != nil {
		return err
	}
	node, err := os.Stat(device)
	if err == nil && dir.AwaitsMultipath(blockdev.UdevDir, node.ModTime(), time.Now()) {
		return fmt.Errorf("%s waits for udev, or for multipathd to make its map", device)
	}
	return err
}
