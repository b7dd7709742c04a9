package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"ssi/cfs/drbd"
)

// minSize is the least that a mirror has, in bytes.
const minSize = 8 << 20

// up attaches the disk of a leg that is down; with force also one that is stale, as if it were not.
func (l *Leg) up(ctx context.Context, force bool) error {
	r := &l.record
	outdated := r.Outdated == l.self && !force
	if outdated && r.Generation == 0 { // the first leg gives the size
		return nil
	}
	if i := slices.Index(r.Table.Servers, l.self); i >= 0 {
		l.own.Device = r.Table.Devices[i]
	}
	disk, err := l.m.Examine(l.own.Device)
	if err == nil {
		err = l.judge(disk, force)
	}
	if err != nil {
		return l.fail(ctx, err)
	}
	if disk.Empty() {
		l.own.ID = l.m.Random() | 1 // the disk that it replaces is no leg any more
		if r.Generation == 0 {
			r.Size = disk.Room
		}
	}
	l.own.Failed = false
	if err := l.write(ctx); err != nil {
		return err
	}
	if disk.Empty() {
		err = l.m.Create(ctx, l.own.Device, l.own.ID)
	}
	if err == nil {
		err = l.m.Up(ctx, l.own.Device, r.Size, !outdated)
	}
	if err != nil {
		return l.fail(ctx, err)
	}
	if l.connects, l.until = false, l.m.Now(); outdated && l.m.Alive(l.peer.Node) {
		return l.connect(ctx)
	}
	return nil
}

// fail tells the peer that it has to do without this leg.
func (l *Leg) fail(ctx context.Context, why error) error {
	if l.own.Failed {
		return l.refuse(why)
	}
	l.own.Failed = true
	return errors.Join(l.refuse(why), l.write(ctx))
}

// judge says why a disk is not to be attached.
func (l *Leg) judge(disk drbd.Disk, force bool) error {
	r, device := &l.record, l.own.Device
	switch need := max(r.Size, minSize); {
	case !disk.Empty() && (disk.ID != l.own.ID || disk.ID == 0):
		return fmt.Errorf("%s is a leg of another mirror or cluster, or a replaced leg; if its data is not "+
			"needed, run `wipefs -a %[1]s` on its node", device)
	case disk.Room < need:
		return fmt.Errorf("%s is too small: it has room for %d MiB, and %d are needed", device,
			disk.Room>>20, need>>20)
	case r.Outdated == l.self && !force && disk.Diverged():
		return fmt.Errorf("split brain: %s has diverged from the authoritative leg on node %d; save what "+
			"you need with `mount -t TYPE -o ro`, then run `wipefs -a %[1]s` on the diverged node",
			device, l.peer.Node)
	case r.Outdated == l.self && !force, r.Generation == 0:
		return nil
	case !disk.Consistent:
		return fmt.Errorf("%s does not have the data: it is blank, or its resync is incomplete", device)
	case !force && !slices.Contains(disk.Generations[:], r.Generation):
		return fmt.Errorf("%s is stale, possibly restored from a copy; %s", device, l.lastResort())
	}
	return nil
}

func (l *Leg) lastResort() string {
	return fmt.Sprintf("if no up-to-date leg returns, `ssi cfs move --force %s %d` continues without the last writes",
		l.record.Dir, l.self)
}
