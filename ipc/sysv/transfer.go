package sysv

import (
	"context"
	"errors"
	"time"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// rexecd moves adjustments between a frozen process and its deputy, one semaphore at a time. During a transfer the
// deputy has the sum of both adjustments if the process is leaving, so that SETVAL always finds a copy to clear. The
// arena records that sum. A transfer ends when rexecd, or its successor, reports what the process has, and the deputy
// keeps the rest. Each request can be repeated.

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
	if !t.Leaving {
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
		d.set(fieldSet, int64(t.Own.Set))
		d.set(fieldNumber, int64(t.Own.Number))
		d.set(fieldTotal, int64(t.Own.By+kept.By))
		if d.set(fieldFallback, 0); t.Leaving {
			d.set(fieldFallback, int64(kept.By))
		}
		d.set(fieldDaemon, int64(t.Daemon))
	}
	if t.Leaving {
		return do.Put(d.transferred(d.get(fieldTotal)))
	}
	return nil
}

// pendingTransfer serves api.MethodPendingUndo.
func (u *undo) pendingTransfer(ctx context.Context, t api.UndoTransfer) (kept []sys.Adjustment, err error) {
	err = u.duringTransfer(ctx, t, func(d *deputy, do sys.Semop) error {
		a, err := do.Get(d.transferred(0))
		kept = append(kept, a)
		return err
	})
	return kept, err
}

// endTransfer serves api.MethodEndUndo.
func (u *undo) endTransfer(ctx context.Context, t api.UndoTransfer) (none struct{}, _ error) {
	return none, u.duringTransfer(ctx, t, func(d *deputy, do sys.Semop) error {
		defer d.set(fieldDaemon, 0)
		total := d.get(fieldTotal)
		if t.Reset {
			return do.Put(d.transferred(0))
		} else if t.Own.By == 0 && total != 0 { // the deputy has it all, unless SETVAL has cleared it
			return nil
		}
		return do.Put(d.transferred(total - int64(t.Own.By)))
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
			p.deputy.abandonTransfer()
			return true
		}
		<-p.turn
	}
	return false
}

// abandonTransfer ends a transfer without knowing what the process has. It assumes that the process has the
// adjustment, because applying that twice could release a semaphore that another process holds.
func (d *deputy) abandonTransfer() {
	if d.get(fieldDaemon) != 0 && d.become(ipcOwner()) == nil {
		_ = sys.Semop(d.semop).Put(d.transferred(d.get(fieldFallback))) // fails only if the deputy was killed
	}
	d.set(fieldDaemon, 0)
}
