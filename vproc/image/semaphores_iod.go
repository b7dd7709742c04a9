package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// undoTime limits a request. It exceeds the time that PID 1 needs to replace a hung iod.
const undoTime = 2 * time.Minute

// undoTransfer moves SEM_UNDO adjustments between iod and a process that is not running.
type undoTransfer struct {
	pid       int
	do        sys.Semop
	witnessed bool // do reports a success even if the process is killed in the call
}

// knownToIOD reports whether iod may have adjustments for a process.
func knownToIOD(pid int) bool { return unix.Access(fmt.Sprint(api.SysVUndo, pid), unix.F_OK) == nil }

// askUndo makes a request, and repeats it for as long as iod dies during it.
func askUndo(method string, params, reply any) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), undoTime)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
		if err = callIOD(ctx, method, params, reply); !errors.Is(err, api.ErrEnded) {
			break
		}
	}
	return err
}

func (t undoTransfer) ask(method string, params api.UndoTransfer, reply any) error {
	params.PID, params.Daemon = int32(t.pid), int32(os.Getpid())
	return askUndo(method, params, reply)
}

// end reports the outcome of a transfer.
func (t undoTransfer) end(outcome api.UndoTransfer) error {
	defer t.do.Touch(outcome.Own) // for CheckUndo
	return t.ask(api.MethodEndUndo, outcome, nil)
}

// settle ends a transfer that the previous rexecd has begun. It leaves the adjustment with iod.
func (t undoTransfer) settle() error {
	if !knownToIOD(t.pid) {
		return nil
	}
	var pending api.PendingUndo
	if err := t.ask(api.MethodPendingUndo, api.UndoTransfer{}, &pending); errno.Is(err, errno.NotFound) {
		return nil
	} else if !pending.Begun {
		return err
	} else if pending.Changing {
		return t.discard(pending.Kept)
	}
	return t.give(pending.Kept)
}

// discard ends a transfer by clearing the process's adjustment on a semaphore.
func (t undoTransfer) discard(a sys.Adjustment) error {
	_, err := t.do.Clear(a)
	a.By = 0
	return errors.Join(err, t.end(api.UndoTransfer{Own: a, Unknown: err != nil || t.do.Denied(a.Set)}))
}

// leave gives all adjustments to iod.
func (t undoTransfer) leave() error {
	if err := t.settle(); err != nil {
		return err
	}
	all, err := t.do.List()
	for i := 0; i < len(all) && err == nil; i++ {
		err = t.give(all[i])
	}
	if errno.Is(err, errno.NotFound) {
		taken, err := t.do.Take()
		rest, failed := t.giveToOldIOD(taken)
		_, _ = t.do.Give(rest) // fails only if the process was killed
		return errors.Join(err, failed)
	}
	return err
}

// give moves an adjustment to iod. If the transfer has already begun, own only names the semaphore.
func (t undoTransfer) give(own sys.Adjustment) error {
	err := t.ask(api.MethodBeginUndo, api.UndoTransfer{Own: own, Copy: true}, nil)
	if err == nil {
		own, err = t.do.Get(own)
	}
	if err != nil || own.By == 0 {
		return cmp.Or(err, t.end(api.UndoTransfer{Own: own, Unknown: err != nil, Reset: err == nil}))
	}
	return t.change(own, 0)
}

// change sets the process's adjustment while iod has the valid copy, and ends the transfer.
func (t undoTransfer) change(own sys.Adjustment, to int) error {
	if err := t.ask(api.MethodBeginUndo, api.UndoTransfer{Own: own}, nil); err != nil {
		return cmp.Or(err, t.end(api.UndoTransfer{Own: own}))
	}
	if _, err := t.do.Give([]sys.Adjustment{{Set: own.Set, Number: own.Number, By: to - own.By}}); err != nil {
		if !t.witnessed {
			return errors.Join(err, t.discard(own))
		}
		return errors.Join(err, t.end(api.UndoTransfer{Own: own}))
	}
	var pending api.PendingUndo
	if err := t.ask(api.MethodPendingUndo, api.UndoTransfer{}, &pending); err != nil || pending.Kept.By == 0 {
		return errors.Join(err, t.discard(own)) // SETVAL may have come before the change
	}
	own.By = to
	return t.end(api.UndoTransfer{Own: own})
}

// resume gives the process all adjustments that it can take.
func (t undoTransfer) resume() error {
	if err := t.settle(); err != nil {
		return err
	}
	var all []sys.Adjustment
	err := askUndo(api.MethodListUndo, api.Undo{PID: int32(t.pid)}, &all)
	if errors.Is(err, errNoRole) {
		return nil
	} else if errno.Is(err, errno.NotFound) { // release e6d5524d
		err = askUndo(api.MethodTakeUndo, api.Undo{PID: int32(t.pid)}, &all)
		rest, _ := t.do.Give(all) // it was killed, or has given up its right to a set
		_, failed := t.giveToOldIOD(rest)
		return errors.Join(err, failed)
	}
	for i := 0; i < len(all) && err == nil; i++ {
		err = t.take(all[i])
	}
	return err
}

// take moves an adjustment to the process. If that has one too, iod first gets their sum.
func (t undoTransfer) take(a sys.Adjustment) error {
	own, err := t.do.Get(a)
	if err == nil && own.By != 0 {
		err = t.give(own)
		a.By, own.By = a.By+own.By, 0
	}
	if err != nil || a.By == 0 || t.do.Denied(a.Set) {
		return err
	}
	return t.change(own, a.By)
}

// giveToOldIOD gives adjustments to the iod of release e6d5524d. With an error it returns those that remain.
func (t undoTransfer) giveToOldIOD(all []sys.Adjustment) (rest []sys.Adjustment, err error) {
	if len(all) == 0 {
		return nil, nil
	}
	err = askIODOnce(context.Background(), api.MethodKeepUndo, api.Undo{PID: int32(t.pid), All: all}, &rest)
	if err != nil {
		return all, err
	} else if len(rest) > 0 {
		return rest, fmt.Errorf("iod cannot store the adjustments of semaphore set %d", rest[0].Set)
	}
	return nil, nil
}
