package migrate

import (
	"errors"
	"fmt"
	"io"

	"golang.org/x/sys/unix"

	"ssi/vproc/image"
)

// restoreMember is step 4 for a member of a job. The first member creates the tasks for all.
func (t *target) restoreMember(in *image.Reader) error {
	dump := in.Process
	var ids []int32
	for _, thread := range dump.Threads[1:] {
		ids = append(ids, thread.Tid)
	}
	var all []int32
	for _, c := range dump.Job {
		all = append(all, c.Pid, c.Group, c.Session)
	}
	if dump.DryRun && (t.cmd.HoldsAny(all) || t.cmd.HoldsAny(ids)) { // the holders must stay
		_ = t.Lacks(nil) // the source reports any error
		_, _ = io.Copy(io.Discard, t.stream)
		return errAborted
	}
	first := len(t.predecessors) == 0
	if first {
		ids = append(ids, all...)
	}
	done, err := t.cmd.FreeIDs(ids)
	if err != nil {
		return err
	}
	defer done()
	if first {
		terminals, err := t.createPtys(dump.Ptys)
		if err != nil {
			return err
		}
		end, err := t.cmd.CreateJob(dump.Job, terminals)
		defer end()
		if err != nil {
			return err
		}
	}
	t.dump = dump
	return t.restoreGuest(dump, in)
}

// createPtys creates the pseudoterminals of a job. If one of their numbers is in use, the job gets its own /dev/pts.
func (t *target) createPtys(ptys []*image.Pty) (map[int32]image.ControllingPty, error) {
	if len(ptys) == 0 {
		return nil, nil
	}
	root, err := unix.Open("/", unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = unix.Close(root) }()
	terminals, err := t.group.commons.CreatePtys(ptys, root)
	if !errors.Is(err, image.ErrPtyInUse) || t.engine.c.OwnPts == nil {
		return terminals, err
	}
	own := &mounts{}
	if own.ns, own.root, err = t.engine.c.OwnPts(); err != nil {
		return nil, fmt.Errorf("give the job its own /dev/pts: %w", err)
	}
	t.group.ownPts = own
	return t.group.commons.CreatePtys(ptys, own.root)
}

// stopAgain makes the copy of a stopped process stop before it runs. A SIGCONT that follows it cancels that.
func stopAgain(dump *image.Process) {
	if dump.Stopped {
		_ = unix.Kill(dump.PID(), dump.StopSignal()) // fails only if it was killed
	}
}
