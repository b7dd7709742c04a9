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
	pid int
	do  sys.Semop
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

// end reports what the process has, and whether SETVAL has cleared the adjustment.
func (t undoTransfer) end(own sys.Adjustment, reset bool) error {
	defer t.do.Touch(own) // for CheckUndo
	return t.ask(api.MethodEndUndo, api.UndoTransfer{Own: own, Reset: reset}, nil)
}

// settle ends a transfer that has failed, or that the previous rexecd has begun.
func (t undoTransfer) settle() error {
	if !knownToIOD(t.pid) {
		return nil
	}
	var kept []sys.Adjustment
	if err := t.ask(api.MethodPendingUndo, api.UndoTransfer{}, &kept); errno.Is(err, errno.NotFound) {
		return nil
	} else if len(kept) == 0 {
		return err
	}
	own, err := t.do.Get(kept[0])
	return errors.Join(err, t.end(own, err != nil)) // the exit of a killed process may apply it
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

func (t undoTransfer) give(own sys.Adjustment) error {
	if err := t.ask(api.MethodBeginUndo, api.UndoTransfer{Own: own, Leaving: true}, nil); err != nil {
		return cmp.Or(err, t.settle())
	}
	taken, err := t.do.Clear(own)
	own.By -= taken
	return errors.Join(err, t.end(own, err == nil && taken == 0))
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

func (t undoTransfer) take(a sys.Adjustment) error {
	own, err := t.do.Get(a)
	if err != nil {
		return err
	}
	if err := t.ask(api.MethodBeginUndo, api.UndoTransfer{Own: own}, nil); err != nil {
		return cmp.Or(err, t.settle())
	}
	if _, err := t.do.Give([]sys.Adjustment{a}); err == nil { // else it was killed, or may not alter the set
		own.By += a.By
	}
	var kept []sys.Adjustment
	err = t.ask(api.MethodPendingUndo, api.UndoTransfer{}, &kept)
	reset := len(kept) > 0 && kept[0].By == 0
	if reset {
		_, err = t.do.Clear(a)
	}
	return errors.Join(err, t.end(own, reset))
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
