package mirror

import (
	"context"

	"ssi/cfs/drbd"
)

// Mark tells the file server on the primary which leg the registry has recorded as outdated. A Leg sets it after its
// own write of such a record, and clears it before a write that names another leg or none.
type Mark string

// The values of a Mark.
const (
	NoMark       Mark = ""
	OwnOutdated  Mark = "own"
	PeerOutdated Mark = "peer"
)

// Replicated reports whether each leg that could be served after a power cut has all writes that the primary's device
// completed before a drbd.Barrier. The caller reads s after the barrier, and then mark.
func Replicated(s drbd.State, mark Mark) bool {
	switch {
	case identical(s):
		return true
	case s.Detached():
		return mark == OwnOutdated
	}
	return mark == PeerOutdated || s.PeerDisk == drbd.Outdated // the peer has marked its own disk
}

// identical reports whether both disks have all completed writes. A write that fails on the peer completes before
// the peer reports its failed disk. It counts as out of sync when its epoch ends (drbd_req_destroy in
// drivers/block/drbd/drbd_req.c).
func identical(s drbd.State) bool { return s.InSync() && s.OutOfSync == 0 }

// recordedMark returns the Mark that corresponds to the record.
func (l *Leg) recordedMark() Mark {
	switch l.record.Outdated {
	case 0:
		return NoMark
	case l.self:
		return OwnOutdated
	}
	return PeerOutdated
}

// write stores the record, and keeps the Mark in step with it.
func (l *Leg) write(ctx context.Context) (err error) {
	mark := l.recordedMark()
	if l.m.Mark() != mark {
		if err := l.m.SetMark(NoMark); err != nil {
			return err
		}
	}
	if l.record.Revision, err = l.m.Write(ctx, l.record); err != nil || l.m.Mark() == mark {
		return err
	}
	return l.m.SetMark(mark)
}

// recordInSync ends a resync. It reads the state again without the Mark, because the peer's disk may have failed and
// missed an acknowledged write since look.
func (l *Leg) recordInSync(ctx context.Context) error {
	if err := l.m.SetMark(NoMark); err != nil {
		return err
	}
	s, err := l.m.State()
	if err != nil {
		return err
	}
	if identical(s) {
		l.record.Outdated, l.record.Resync = 0, 0
	}
	return l.writeGeneration(ctx)
}
