package migrate

import (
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
		end, err := t.cmd.CreateJob(dump.Job)
		defer end()
		if err != nil {
			return err
		}
	}
	return t.restoreGuest(dump, in)
}

// stopAgain makes the copy of a stopped process stop before it runs. A SIGCONT that follows it cancels that.
func stopAgain(dump *image.Process) {
	if dump.Stopped {
		_ = unix.Kill(dump.PID(), unix.SIGSTOP) // fails only if it was killed
	}
}
