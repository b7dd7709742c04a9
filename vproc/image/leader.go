package image

import (
	"bytes"
	"errors"
	"slices"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/proc"
	"ssi/vproc/inject"
)

// The main thread of a member of a job may have exited before the others. Another thread then takes its part in the
// snapshot (inject.Process.Task). The image gets a main thread that restores the process as usual, and then exits.

// ErrNoMainThread is the error for such a process outside a job.
var ErrNoMainThread = errors.New("its main thread has exited; migrate it as a job")

// NeedsJob reports whether an error of Unfit does not apply to a member of a job.
func NeedsJob(err error) bool { return errors.Is(err, ErrStopped) || errors.Is(err, ErrNoMainThread) }

func (s *Snapshot) lacksMainThread() bool { return s.p.Task() != s.p.PID }

// checkMainThread is the first step of Take.
func (s *Snapshot) checkMainThread() error {
	if !s.lacksMainThread() {
		return nil
	} else if !s.InJob() {
		return ErrNoMainThread
	}
	s.survey.inspector = nil // it reads main threads
	return nil
}

// addMainThread is the last step of Take.
func (s *Snapshot) addMainThread() error {
	parent := int(number(s.status, "PPid", 10))
	if slices.ContainsFunc(s.Threads, func(t *Thread) bool { return t.Settings[unix.PR_SET_PDEATHSIG] != 0 }) &&
		s.set.Has(parent) && proc.Task(parent) != parent { // it would get that signal after the restore
		return errors.New("it has a parent-death signal, and its parent's main thread has exited")
	} else if !s.lacksMainThread() {
		return nil
	}
	name, err := proc.File(s.p.PID, "comm")
	t := proto.CloneOf(s.Threads[0])
	t.Tid, t.Exited, t.Name, t.Mask = int32(s.p.PID), true, bytes.TrimSuffix(name, []byte("\n")), ^uint64(0)
	t.Registers = inject.Bytes(s.p.Main().Registers.Calling(0, 0, [6]uint64{}))
	t.Rseq, t.RobustList, t.TidAddress, t.Waited = inject.Bytes(inject.Rseq{}), 0, 0, 0
	t.Pending, t.VdsoCode, t.InVdso = nil, nil, false
	s.Threads = slices.Insert(s.Threads, 0, t)
	return err
}
