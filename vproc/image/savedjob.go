package image

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"ssi/internal/id"
	"ssi/internal/sys"
)

// A job is saved like one that migrates, but without a Keeper. The files that it shares with other processes can only
// be its standard streams.

func (s *Snapshot) savesJob() bool { return s.InJob() && s.keeper == nil }

// checkSavedFiles follows takeFiles.
func (s *Snapshot) checkSavedFiles() error {
	if !s.savesJob() {
		return nil
	}
	for _, f := range s.open {
		check := s.checkStream
		if f.Kind == kindCommon {
			check = takeProcessLocks
		} else if f.Common != 0 && f.Inode != 0 {
			check = s.checkLockOwner
		}
		if err := check(f); err != nil {
			return fmt.Errorf("%s: %w", f, err)
		}
	}
	return nil
}

// checkStream fails if a restart would replace two different files with the same standard stream.
func (s *Snapshot) checkStream(f *openFile) error {
	if f.Kind != KindStream && f.Kind != KindTerminal {
		return nil
	}
	file, known := sys.FileID{Device: f.stat.Dev, Inode: f.stat.Ino}, &s.set.streams[f.Stream-1]
	if f.Kind == KindTerminal { // it may have been opened as /dev/tty
		file = sys.FileID{Device: f.Values[0]}
	}
	if *known != (sys.FileID{}) && *known != file {
		return errors.New("it leads out of the job, and so does a different file of another member")
	}
	*known = file
	return nil
}

// takeProcessLocks describes the locks of F_SETLK on a file that an earlier member has described. Unlike other locks,
// they belong to the process.
func takeProcessLocks(f *openFile) error {
	err := f.takeLocks()
	f.Locks = slices.DeleteFunc(f.Locks, func(l *Lock) bool { return l.Kind != "POSIX" })
	return err
}

// checkLockOwner fails if takeCFSLocks may have attributed another member's lock to this process.
func (s *Snapshot) checkLockOwner(f *openFile) error {
	if !s.ownLocks[f.stat.Dev] {
		return nil
	}
	for _, l := range f.Locks {
		if l.Kind != "POSIX" {
			continue
		}
		held, err := s.heldLocks(f.Inode)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(held, func(h sys.CFSHeld) bool {
			return h.CFSLock == l.ofCFS() && h.PID != uint32(s.p.PID)
		}) {
			return errors.New("several processes share the descriptor, and another one has locked the file")
		}
	}
	return nil
}

// SavedJob is what the members of a job have in common while they are restarted.
type SavedJob struct {
	Commons *Commons
	// Mounts is Move.Mounts.
	Mounts func(pid int, context id.Node) (ns, root int, err error)
	// Elsewhere means that the job was saved on another node, whose local files are not this node's.
	Elsewhere bool
	// CheckAccess limits the members to the files that they could open themselves.
	CheckAccess bool
}

// PrepareMember is like Prepare for a member of a saved job.
func (h *Host) PrepareMember(ctx context.Context, pid int, in *Reader, job *SavedJob) (*Restorer, error) {
	return h.prepare(ctx, pid, in, nil, job)
}
