package image

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
	"ssi/vproc/socket"
)

// What a process has to undo on a semaphore (SEM_UNDO) is with the process while it runs on the semaphore's node, and
// with the role iod there while it does not. ipc/sysv/transfer.go describes how it moves. After a crash of
// rexecd, LeaveUndo or ResumeUndo must be called before the process runs.

func semopOf(p *inject.Process) sys.Semop {
	return func(set int, operations []byte) error {
		value, err := p.Main().Witness(unix.SYS_SEMOP, set, operations, len(operations)/sys.OperationSize)
		if err != nil {
			return fmt.Errorf("semop: %w", err)
		} else if value < 0 {
			return unix.Errno(-value)
		}
		return nil
	}
}

// LeaveUndo is the last before a process leaves this node; if it stays after all, ResumeUndo follows.
func LeaveUndo(p *inject.Process) error {
	if err := (undoTransfer{pid: p.PID, do: semopOf(p), witnessed: true}).leave(); err != nil {
		return fmt.Errorf("transfer its SEM_UNDO adjustments: %w", err)
	}
	return nil
}

// ReclaimUndo kills a placeholder that the previous rexecd may have passed to InheritUndo, after it has returned its
// adjustments to iod. It does nothing if there can be none.
func ReclaimUndo(ctx context.Context, pid int) error {
	if !knownToIOD(pid) {
		return nil
	}
	return sys.OnThread(func() error {
		p, err := Seize(ctx, pid, nil)
		if err != nil {
			return err
		}
		defer p.End() // it may still have an order to take an adjustment
		return LeaveUndo(p)
	})
}

// ResumeUndo is for a process that is certain to run on this node. What it does not get stays with the role.
func ResumeUndo(p *inject.Process) error {
	if len(sys.OperatedSets()) == 0 {
		return nil
	}
	return undoTransfer{pid: p.PID, do: semopOf(p), witnessed: true}.resume()
}

// InheritUndo returns the ResumeUndo of a command that is about to start under the PID of its caller, or nil if the
// caller has not used SEM_UNDO on this node.
func InheritUndo(pid int) func(sys.Semop) error {
	if !knownToIOD(pid) {
		return nil
	}
	return func(do sys.Semop) error { return undoTransfer{pid: pid, do: do}.resume() }
}

// CheckNoUndo fails if a process has adjustments on any node. A checkpoint cannot keep them: the semaphores outlive
// the process, and its end releases them.
func CheckNoUndo(p *inject.Process) error {
	all, err := semopOf(p).List()
	if err == nil && len(all) == 0 {
		err = askUndo(api.MethodFindUndo, api.Undo{PID: int32(p.PID)}, &all)
	}
	unanswered := errors.Is(err, errNoRole) || errno.Is(err, errno.NotFound) // the latter: an older iod
	if err != nil && (!unanswered || knownToIOD(p.PID)) {
		return fmt.Errorf("find its SEM_UNDO adjustments: %w", err)
	} else if len(all) > 0 {
		return fmt.Errorf("it holds semaphore %d of set %d with SEM_UNDO; %w", all[0].Number, all[0].Set,
			socket.ErrBusy)
	}
	return CheckLastUndo(p)
}

// CheckUndo fails if a process may have operated on a semaphore that it may no longer alter, as after setuid(2).
// LeaveUndo cannot take such an adjustment, and the kernel would apply it when the process ends on this node. uid and
// gid are those with which the process left its home.
func CheckUndo(p *inject.Process, uid, gid uint32) error {
	changed := false
	for _, t := range p.Threads {
		status, err := t.Status()
		if err != nil {
			return err
		}
		differs := func(field string, was uint32) bool {
			return string(proc.Field(status, field)) != fmt.Sprintf("%d\t%[1]d\t%[1]d\t%[1]d", was)
		}
		changed = changed || differs("Uid", uid) || differs("Gid", gid)
	}
	return checkForfeited(p, changed)
}

// CheckLastUndo is CheckUndo for a process whose earlier credentials are unknown. It finds only a semaphore on which
// the process was the last to operate.
func CheckLastUndo(p *inject.Process) error { return checkForfeited(p, false) }

func checkForfeited(p *inject.Process, changedCredentials bool) error {
	if set, found := semopOf(p).Forfeited(p.PID, changedCredentials); found {
		return fmt.Errorf(
			"it may have SEM_UNDO adjustments in semaphore set %d, but no longer has permission to alter the set", set)
	}
	return nil
}
