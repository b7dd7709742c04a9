package image

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// The locks of CFS move with their process, and are never free: Prepare reserves each beside the one of the process,
// and the restored process takes it beside the reservation. That is needed between the two, for a process that comes
// home is restored when it has ended elsewhere.

// leavingLocks is what a Snapshot knows of them.
type leavingLocks struct {
	locked []int    // those of held that have some
	owners []uint64 // of the locks that move
}

// takeAlong has the locks of a file move, or says what kind they are that they cannot.
func (s *Snapshot) takeAlong(f *openFile) error {
	if pid := s.others.sharer(f); pid != 0 {
		return fmt.Errorf("and process %d shares the open file", pid)
	}
	switch {
	case !s.cfs[f.stat.Dev] || f.Passed:
		return errors.New("and only locks on CFS can migrate")
	case f.stat.Mode&unix.S_IFMT != unix.S_IFREG || f.Kind != "file":
		return errors.New("and only locks on regular files can migrate")
	case s.Inodes[f.Inode-1].Unlinked:
		return errors.New("and locks on unlinked files cannot migrate")
	}
	fd, err := s.copyOf(f)
	var held []sys.CFSHeld
	if err == nil {
		s.held, s.locked = append(s.held, fd), append(s.locked, fd)
		held, err = sys.CFSHeldLocks(fd)
	}
	if err != nil {
		return fmt.Errorf("whose owner is not known: %w", err)
	}
	in := s.Inodes[f.Inode-1]
	for _, l := range f.Locks {
		is := func(h sys.CFSHeld) bool { return h.Own && h.CFSLock == l.ofCFS() }
		i := slices.IndexFunc(held, is)
		switch {
		case i < 0 || slices.ContainsFunc(held[i+1:], is):
			return errors.New("whose owner is not known")
		case l.Kind == "POSIX" && held[i].PID != uint32(s.p.PID):
			return fmt.Errorf("which belongs to process %d", held[i].PID)
		}
		s.owners = append(s.owners, held[i].Owner)
		l.Moves, l.Pid = true, held[i].PID
	}
	in.Watched = true // no other file will do
	if in.Mapped && slices.ContainsFunc(f.Locks, func(l *Lock) bool { return l.Kind != "POSIX" }) {
		return s.joinMappings(f)
	}
	return nil
}

func (l *Lock) ofCFS() sys.CFSLock {
	end := int64(math.MaxInt64)
	if l.Length != 0 {
		end = l.Start + l.Length - 1
	}
	return sys.CFSLock{Start: l.Start, End: end, Write: l.Write, Flock: l.Kind == "FLOCK"}
}

// hasMovingLocks reports whether a file has locks that move.
func (f *File) hasMovingLocks() bool {
	return slices.ContainsFunc(f.Locks, func(l *Lock) bool { return l.Moves })
}

// LetGo ends the locks of a process that has left, which would be in the way of its copy until its files are closed.
func (s *Snapshot) LetGo() {
	for _, fd := range s.locked {
		_, _ = unix.IoctlRetInt(fd, sys.CFSLetGo) // they end with Close then
	}
}

// reserveLocks keeps them for the process.
func (r *Restorer) reserveLocks(pid int) error {
	if r.DryRun || r.Provisional || r.repeats {
		return nil
	}
	for _, f := range r.Files {
		if !f.hasMovingLocks() {
			continue
		}
		if err := r.reserve(pid, f.Inode, f.Locks...); err != nil {
			return fmt.Errorf("take over the lock of descriptor %d: %w", f.first(), err)
		}
	}
	for _, a := range r.Areas {
		if !a.Lock.GetMoves() {
			continue
		}
		if err := r.reserve(pid, a.Inode, a.Lock); err != nil {
			return fmt.Errorf("take over the lock of the file mapped at %#x: %w", a.Start, err)
		}
	}
	return nil
}

func (r *Restorer) reserve(pid int, inode uint32, locks ...*Lock) error {
	if inode == 0 {
		return fmt.Errorf("%w: a lock has no file", ErrDamaged)
	}
	fd, err := r.reopen(inode, unix.O_RDONLY)
	for _, l := range locks {
		if err == nil {
			err = sys.CFSReserveLock(fd, sys.CFSReservation{CFSLock: l.ofCFS(), From: l.Pid, For: uint32(pid)})
		}
	}
	if err == nil {
		r.locks = append(r.locks, fd)
	}
	return err
}

// endReservations is for a process that has its locks. It fails if this node has lost them meanwhile.
func (r *Restorer) endReservations() (failed error) {
	for _, fd := range r.locks {
		if _, err := unix.IoctlRetInt(fd, sys.CFSLetGo); err != nil {
			failed = cmp.Or(failed, fmt.Errorf("another process may have held its locks during the migration: %w",
				err))
		}
	}
	return failed
}
