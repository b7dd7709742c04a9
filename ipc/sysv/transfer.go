package sysv

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// rexecd moves adjustments between a frozen process and its deputy, one semaphore at a time. At any moment, one side
// has the valid adjustment, which only SETVAL changes, and the other side can be cleared. They swap roles when the
// copy is complete and the original is still there. Each request can be repeated.
//
//	leaving:  the deputy gets a copy; fieldChanging is set; the process is cleared
//	arriving: fieldChanging is set; the process gets a copy; fieldChanging is reset; the deputy is cleared

// transferTime is how long the adjustments of a killed process wait for a living rexecd to end their transfer.
const transferTime = 2 * time.Minute

var errStaleTransfer = errno.New(errno.Invalid, "", 0, "the daemon that made this request has exited")

// transferred returns an adjustment for the semaphore of the transfer.
func (d *deputy) transferred(by int64) sys.Adjustment {
	return sys.Adjustment{Set: int(d.get(fieldSet)), Number: int(d.get(fieldNumber)), By: int(by)}
}

// beginTransfer serves api.MethodBeginUndo.
func (u *undo) beginTransfer(ctx context.Context, t api.UndoTransfer) (none struct{}, failed error) {
	if exited(t.Daemon) {
		return none, errStaleTransfer
	}
	p, err := u.acquire(ctx, t.PID)
	if err != nil {
		return none, err
	}
	if !t.Copy && t.Own.By == 0 { // it is arriving
		p.setNode(u.host.Self)
	}
	err = p.adjust(func(sys.Semop) { failed = p.deputy.beginTransfer(t) })
	return none, errors.Join(err, failed)
}

func (d *deputy) beginTransfer(t api.UndoTransfer) error {
	do := sys.Semop(d.semop)
	if exited(t.Daemon) { // its successor may have been served first
		return errStaleTransfer
	}
	if d.get(fieldDaemon) == 0 {
		kept, err := do.Get(t.Own)
		if err != nil {
			return err
		}
		total := t.Own.By + kept.By
		if total != int(int16(total)) {
			return unix.ERANGE
		}
		d.set(fieldSet, int64(t.Own.Set))
		d.set(fieldNumber, int64(t.Own.Number))
		d.set(fieldTotal, int64(total))
		d.setFlag(fieldMerged, t.Copy && kept.By != 0)
		d.setFlag(fieldChanging, !t.Copy)
		d.set(fieldDaemon, int64(t.Daemon))
	}
	if t.Copy {
		return do.Put(d.transferred(d.get(fieldTotal)))
	}
	d.setFlag(fieldChanging, true)
	return nil
}

// pendingTransfer serves api.MethodPendingUndo.
func (u *undo) pendingTransfer(ctx context.Context, t api.UndoTransfer) (pending api.PendingUndo, err error) {
	err = u.duringTransfer(ctx, t, func(d *deputy, do sys.Semop) error {
		kept, err := do.Get(d.transferred(0))
		pending = api.PendingUndo{Begun: true, Changing: d.get(fieldChanging) != 0, Kept: kept}
		return err
	})
	return pending, err
}

// endTransfer serves api.MethodEndUndo.
func (u *undo) endTransfer(ctx context.Context, t api.UndoTransfer) (none struct{}, _ error) {
	return none, u.duringTransfer(ctx, t, func(d *deputy, _ sys.Semop) error {
		switch {
		case t.Unknown:
		case t.Reset:
			d.setFlag(fieldMerged, false)
		case t.Own.By != 0:
			d.setFlag(fieldChanging, false)
		default: // the deputy keeps it
			d.set(fieldDaemon, 0)
		}
		u.dropTransfer(d)
		return nil
	})
}

// duringTransfer calls f if a process has a transfer, for which t.Daemon is then responsible.
func (u *undo) duringTransfer(ctx context.Context, t api.UndoTransfer, f func(*deputy, sys.Semop) error) error {
	p := u.lookup(t.PID)
	if p == nil {
		return nil
	}
	if err := p.take(ctx, false); err != nil {
		return err
	}
	var failed error
	err := p.adjust(func(do sys.Semop) {
		if p.deputy.get(fieldDaemon) != 0 && !exited(t.Daemon) {
			p.deputy.set(fieldDaemon, int64(t.Daemon))
			failed = f(p.deputy, do)
		}
	})
	return errors.Join(err, failed)
}

func (u *undo) lookup(pid int32) *process {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.processes[processKey{id.PID(pid).Home(), pid}]
}

// takeLastTurn takes the turn of a process that has ended, after any transfer. It returns false if iod stops first.
func (u *undo) takeLastTurn(p *process) bool {
	deadline := time.Now().Add(transferTime)
	for range retry.Until(u.ctx, time.Millisecond, 100*time.Millisecond) {
		_ = p.take(context.Background(), false) // nothing ends this wait
		if daemon := int32(p.deputy.get(fieldDaemon)); daemon == 0 || exited(daemon) || time.Now().After(deadline) {
			u.dropTransfer(p.deputy)
			return true
		}
		<-p.turn
	}
	return false
}

// dropTransfer ends a transfer, if there is one, by discarding the deputy's copy. That is correct only if the process
// is known to have the whole adjustment. Otherwise the set is removed, so that its users get an error: a guess could
// release a semaphore twice or never.
func (u *undo) dropTransfer(d *deputy) {
	switch a := d.transferred(0); {
	case d.get(fieldDaemon) == 0:
	case d.get(fieldChanging) != 0 || d.get(fieldMerged) != 0:
		u.host.Log.Error("removing a semaphore set: a migration was interrupted, and a SEM_UNDO adjustment is unknown",
			"op", "sysv", "set", a.Set, "pid", d.get(fieldOwner))
		layouts()[semaphores].control(int32(a.Set), unix.IPC_RMID, nil) // fails only if it has been removed
	case d.become(ipcOwner()) == nil:
		_, _ = sys.Semop(d.semop).Clear(a) // fails only if the deputy was killed
	}
	d.set(fieldDaemon, 0)
}
