package image

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// What a process has to undo on a semaphore (SEM_UNDO) is with the process while it runs on the semaphore's node, and
// with the role iod there while it does not. One gives it up before the other gets it, and who cannot pass it on takes
// it back. So it is never in both places, and the role undoes it at once if the process has been killed meanwhile.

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
	do := semopOf(p)
	all, err := do.List()
	if err == nil {
		err = passUndo(p.PID, do, all, func() error {
			taken, err := do.Take()
			rest, failed := keepUndo(p.PID, taken)
			_, _ = do.Give(rest) // else it was killed
			return errors.Join(err, failed)
		})
	}
	if err != nil {
		return fmt.Errorf("transfer its SEM_UNDO adjustments: %w", err)
	}
	return nil
}

// passUndo calls pass, which moves the adjustments in all between a stopped process and iod. SETVAL cannot clear an
// adjustment while neither has it, so passUndo does that afterwards.
func passUndo(pid int, do sys.Semop, all []sys.Adjustment, pass func() error) error {
	if len(all) == 0 {
		return nil
	}
	defer do.Touch(all) // for CheckUndo
	reset, err := sys.ResetDuring(all, pass)
	if len(reset) == 0 {
		return err
	}
	return errors.Join(err, do.Clear(reset), askUndo(api.MethodClearUndo, pid, reset, nil))
}

// keepUndo gives adjustments to the role. With an error it returns those that this has not taken.
func keepUndo(pid int, all []sys.Adjustment) (rest []sys.Adjustment, err error) {
	if len(all) == 0 {
		return nil, nil
	}
	if rest, err = giveToIOD(pid, all); err != nil {
		return rest, err
	} else if len(rest) > 0 {
		return rest, fmt.Errorf("iod cannot store the adjustments of semaphore set %d", rest[0].Set)
	}
	return nil, nil
}

// ResumeUndo is for a process that is certain to run on this node. What it does not get stays with the role.
func ResumeUndo(p *inject.Process) error {
	if len(sys.OperatedSets()) == 0 {
		return nil
	}
	return resumeUndo(p.PID, semopOf(p))
}

// InheritUndo returns the ResumeUndo of a command that is about to start under the PID of its caller, or nil if the
// caller has not used SEM_UNDO on this node.
func InheritUndo(pid int) func(sys.Semop) error {
	if unix.Access(fmt.Sprint(api.SysVUndo, pid), unix.F_OK) != nil {
		return nil
	}
	return func(do sys.Semop) error { return resumeUndo(pid, do) }
}

// CheckUndo fails if a process may have operated on a semaphore that it may no longer alter, as after setuid(2).
// LeaveUndo cannot take such an adjustment, and the kernel would apply it when the process ends on this node. uid and
// gid are those with which the process left its home.
func CheckUndo(p *inject.Process, uid, gid uint32) error {
	status, err := proc.File(p.PID, "status")
	if err != nil {
		return err
	}
	differs := func(field string, was uint32) bool {
		return string(proc.Field(status, field)) != fmt.Sprintf("%d\t%[1]d\t%[1]d\t%[1]d", was)
	}
	if set, found := semopOf(p).Forfeited(p.PID, differs("Uid", uid) || differs("Gid", gid)); found {
		return fmt.Errorf(
			"it may have SEM_UNDO adjustments in semaphore set %d, but no longer has permission to alter the set", set)
	}
	return nil
}

func resumeUndo(pid int, do sys.Semop) error {
	all, err := listInIOD(pid)
	if err != nil { // an older iod lacks the method; takeUndo reports other errors
		return takeUndo(pid, do)
	}
	return passUndo(pid, do, all, func() error { return takeUndo(pid, do) })
}

func takeUndo(pid int, do sys.Semop) error {
	all, err := takeFromIOD(pid)
	if errors.Is(err, errNoRole) {
		return nil
	}
	rest, _ := do.Give(all) // it was killed, or has given up its right to a set
	_, failed := keepUndo(pid, rest)
	return errors.Join(err, failed)
}
