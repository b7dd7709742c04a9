package image

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/inspect"
	"ssi/internal/sys"
	"ssi/vproc/inject"
	"ssi/vproc/socket"
)

// A mapping keeps its open file description, and with it a lock of flock(2), after the last descriptor is closed.
// A JVM holds its hsperfdata file in this way. Without a descriptor, that description cannot be asked for its locks.
// However, if the process has taken a lock that none of its descriptors holds, and no other process can hold it, then
// the mapping does.

// takeMappedLocks finds the locks that only a mapping holds.
func (s *Snapshot) takeMappedLocks() error {
	done, kernel, mayBeLocked := map[uint32]bool{0: true}, sync.OnceValues(kernelLocks), s.findLockedFiles()
	for _, a := range s.areas {
		if done[a.Inode] || !mayBeLocked(a.Inode) {
			continue
		}
		done[a.Inode] = true
		held, err := s.locksOn(a, kernel)
		if err == nil && len(held) > 0 && s.isReachable(a) {
			err = s.takeLocksOf(a, held)
		}
		if err != nil {
			return a.wrap(err)
		}
	}
	return nil
}

// findLockedFiles returns a function that rules out most of the CFS files. It asks once for each mount, because a
// process maps many libraries.
func (s *Snapshot) findLockedFiles() (mayBeLocked func(n uint32) bool) {
	byDevice := map[uint64][]uint64{}
	return func(n uint32) bool {
		in := s.Inodes[n-1]
		locked, asked := byDevice[in.Device]
		if !asked {
			locked = []uint64{0}
			if s.cfs[in.Device] {
				locked = lockedFilesAt(s.links[n-1])
			}
			byDevice[in.Device] = locked
		}
		return slices.Contains(locked, in.Number) || slices.Contains(locked, 0)
	}
}

// lockedFilesAt is sys.CFSLockedFiles for the mount of a file. The result is {0} if that fails, as it does for a long
// list and under an earlier cfs daemon.
func lockedFilesAt(path string) []uint64 {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return []uint64{0}
	}
	defer func() { _ = unix.Close(fd) }()
	numbers, err := sys.CFSLockedFiles(fd)
	if err != nil {
		return []uint64{0}
	}
	return numbers
}

// locksOn returns the locks of this node on the file of an area. kernel is kernelLocks.
func (s *Snapshot) locksOn(a area, kernel func() (string, error)) ([]sys.CFSHeld, error) {
	switch in := s.Inodes[a.Inode-1]; {
	case in.Object != "" || len(in.ShmLabel) > 0 || in.Alias != "" && !s.cfs[in.Device]: // shared by iod
		return nil, nil
	case s.onShm(in.Device) && a.inode() != in.Number: // iod has made the mapping, from an open file of its own
		return nil, nil
	case !s.cfs[in.Device] && a.unlocked:
		return nil, nil
	case !s.cfs[in.Device] && s.keeper != nil && a.has("sh") && !in.Unlinked: // checkWritten refuses it
		return nil, nil
	case !s.cfs[in.Device]:
		text, err := kernel()
		return locksOfOpenFiles(text, a.file), err
	}
	held, err := s.heldLocks(a.Inode)
	if errors.Is(err, unix.ENOTTY) { // the cfs daemon is of an earlier release
		return nil, nil
	}
	return held, err
}

// isReachable reports whether anyone could try to lock the file of an area, and so notice the loss of a lock.
func (s *Snapshot) isReachable(a area) bool {
	in := s.Inodes[a.Inode-1]
	if !in.Unlinked || in.Shared || slices.ContainsFunc(s.Files, func(f *File) bool { return f.Inode == a.Inode }) {
		return true
	}
	return s.set != nil && slices.ContainsFunc(s.set.files, func(f *commonFile) bool {
		return f.link == string(in.Path)
	})
}

// takeLocksOf carries a flock of the process that only an area holds. It fails if the area may hold another lock.
func (s *Snapshot) takeLocksOf(a area, held []sys.CFSHeld) error {
	var flocks []*Lock
	var described []sys.CFSLock
	for _, f := range s.Files {
		for _, l := range f.Locks {
			if f.Inode == a.Inode {
				described = append(described, l.ofCFS())
			}
		}
	}
	in := s.Inodes[a.Inode-1]
	movable := !in.Unlinked && (s.keeper == nil || s.cfs[in.Device])
	others := &lockHolders{s: s, area: a}
	for _, h := range held {
		own, i := h.PID == uint32(s.p.PID), slices.Index(described, h.CFSLock)
		switch {
		case own && h.Flock && movable:
			flocks = append(flocks, &Lock{Kind: "FLOCK", Write: h.Write, Moves: s.keeper != nil, Pid: h.PID})
		case !own && others.claim(h):
		case i >= 0:
			described = slices.Delete(described, i, i+1)
		case own || !others.hasEnded(h):
			return fmt.Errorf("the mapping may hold a lock that cannot be carried; %w when the lock is released",
				socket.ErrBusy)
		}
	}
	if len(flocks) > s.flocksByDescriptor(a.Inode) {
		return s.takeMappedLock(a, flocks)
	}
	return nil
}

// isLockedElsewhere reports whether a descriptor of another process, or a mapping that stays, may hold a lock on the
// file of an area. It is slow.
func (s *Snapshot) isLockedElsewhere(a area) bool {
	in := s.Inodes[a.Inode-1]
	all := others{files: map[string][]holder{},
		but: func(pid int) bool { return pid == s.p.PID || pid == os.Getpid() }}
	all.readLinks()
	return slices.ContainsFunc(all.files[string(in.Path)], func(h holder) bool {
		return h.mayHaveLocks(s.cfs[in.Device])
	}) || s.others.mapper(a.file) != 0
}

// heldLocks returns all locks of this node on a CFS file.
func (s *Snapshot) heldLocks(n uint32) ([]sys.CFSHeld, error) {
	f, err := os.Open(s.links[n-1])
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	locks, err := sys.CFSHeldLocks(int(f.Fd()))
	if err != nil {
		return nil, fmt.Errorf("list the locks of %s: %w", s.Inodes[n-1].Path, err)
	}
	return locks, nil
}

// kernelLocks returns proc_locks(5) of this kernel, which takes milliseconds.
func kernelLocks() (string, error) {
	text, err := os.ReadFile("/proc/.local/locks") // in the process space
	if err != nil {
		text, err = os.ReadFile("/proc/locks")
	}
	return string(text), err
}

// locksOfOpenFiles returns the locks on an area.file that belong to open file descriptions, from proc_locks(5).
func locksOfOpenFiles(text, file string) (locks []sys.CFSHeld) {
	for line := range strings.Lines(text) {
		w := strings.Fields(line)
		if len(w) != 8 || w[1] != "FLOCK" && w[1] != "OFDLCK" || w[5] != strings.Replace(file, " ", ":", 1) {
			continue
		}
		locks = append(locks, parseHeld(w))
	}
	return locks
}

func (s *Snapshot) flocksByDescriptor(n uint32) (count int) {
	for _, f := range s.Files {
		if f.Inode == n && slices.ContainsFunc(f.Locks, func(l *Lock) bool { return l.Kind == "FLOCK" }) {
			count++
		}
	}
	return count
}

func (s *Snapshot) takeMappedLock(a area, locks []*Lock) error {
	another := func(o area) bool { return o.Inode == a.Inode && o.Area != a.Area }
	if len(locks) > 1 || slices.ContainsFunc(s.areas, another) {
		return fmt.Errorf("it has a lock on the file, and the mapping that holds the lock is not known; %w",
			socket.ErrBusy)
	}
	in := s.Inodes[a.Inode-1]
	s.findOthers()
	if pid := s.otherUser(a); pid != 0 {
		return fmt.Errorf("the file is locked, and process %d may share the lock; %w", pid, socket.ErrBusy)
	}
	if !a.has("ms") && s.isLockedElsewhere(a) { // s.others has not listed the descriptors of its file
		return fmt.Errorf("the file is locked, and another process may share the lock; %w", socket.ErrBusy)
	}
	a.Lock, in.Watched = locks[0], true // no other file will do
	return nil
}

// otherUser returns another process that has the file of an area mapped, or open with locks; or 0.
func (s *Snapshot) otherUser(a area) int {
	path := string(s.Inodes[a.Inode-1].Path)
	for _, h := range s.others.holders(path, a.inode()) {
		if h.mayHaveLocks(s.cfs[s.Inodes[a.Inode-1].Device]) {
			return h.pid
		}
	}
	if s.set != nil { // its members are not among the others
		for _, f := range s.set.files {
			if f.link == path && f.pid != s.p.Task() {
				return f.pid
			}
		}
	}
	return s.mapperOf(a)
}

// mapperOf returns another process that has the file of an area mapped, or 0.
func (s *Snapshot) mapperOf(a area) int {
	if s.set != nil {
		same := func(o area) bool { return o.file == a.file }
		for _, p := range s.set.members {
			if p != s.p && slices.ContainsFunc(parseAreas(string(p.Maps)), same) {
				return p.PID
			}
		}
	}
	return s.others.mapper(a.file)
}

// joinMappings records which areas have the open file description of a locked file, so that they keep its locks when
// the restored process closes the descriptor.
func (s *Snapshot) joinMappings(f *openFile) error {
	const why = "which a mapping of the file may also hold"
	in := s.survey.inspector
	if in == nil {
		return errors.New(why)
	}
	mapped, err1 := in.MappedFiles(s.p.PID)
	own, err2 := in.Descriptors(s.p.PID)
	i := slices.IndexFunc(own[f.inode], func(d inspect.Descriptor) bool { return holderOf(d) == f.holder })
	if err := cmp.Or(err1, err2); err != nil {
		return fmt.Errorf("%s: %w", why, err)
	} else if i < 0 {
		return errors.New(why)
	}
	for _, a := range s.areas {
		if a.Inode != f.Inode {
			continue
		}
		if pid := s.otherUser(a); pid != 0 {
			return fmt.Errorf("which process %d may share", pid)
		}
		if mapped[a.Start] == own[f.inode][i].File {
			a.LockedAs = new(int32(f.fd))
		}
	}
	return nil
}

// mapLocked maps an area from the open file description of one of the process's descriptors.
func (r *Restorer) mapLocked(b *inject.Batch, a *Area) error {
	i := slices.IndexFunc(r.Files, func(f *File) bool { return f.first() == int(a.GetLockedAs()) })
	if i < 0 || r.Files[i].Kind != "file" || r.Files[i].Inode != a.Inode {
		return fmt.Errorf("%w: the mapping at %#x has no descriptor", ErrDamaged, a.Start)
	}
	fd, err := reopenFile(r, r.Files[i])
	if err == nil {
		r.mapped[r.Files[i]] = fd
		r.lend(b, fd)
		a.mapAgain(b)
	}
	return err
}

// minPassthrough is the size of the smallest CFS file whose opens may pass through to a backing file.
const minPassthrough = 64 << 10

// checkMappedLocks fails if a mapping might not keep its lock here. A mapping that passes through holds the backing
// file instead of the locked one. The first open on a node decides for all, and one for reading does not pass through
// unless the file is read-only (attachBacking in package cfs/client). So this opens each file for reading, and checks
// that no other process has been first.
func (r *Restorer) checkMappedLocks(pid int) error {
	all := others{but: func(other int) bool { return other == pid || other == os.Getpid() }}
	for _, a := range r.Areas {
		if a.Lock == nil || a.Inode == 0 || r.Provisional || r.repeats {
			continue
		}
		in := r.Inodes[a.Inode-1]
		if !in.Networked || in.Size < minPassthrough {
			continue
		}
		if in.Mode&0o222 == 0 {
			return fmt.Errorf("its mapping of the read-only file %s might not keep its lock", in.Path)
		}
		fd, err := r.reopen(a.Inode, unix.O_RDONLY)
		var st unix.Stat_t
		if err = cmp.Or(err, unix.Fstat(fd, &st)); err != nil {
			return err
		}
		if all.files == nil {
			all.files = map[string][]holder{}
			all.readLinks()
		}
		if err := all.unused(&Inode{Path: in.Path, Device: st.Dev, Number: st.Ino}, st.Ino); err != nil {
			return fmt.Errorf("its mapping of %s might not keep its lock: %w", in.Path, err)
		}
	}
	return nil
}

// lockAgain follows mapAgain.
func (a *Area) lockAgain(b *inject.Batch) {
	if a.Lock != nil {
		a.Lock.takeAgain(b, fmt.Sprintf("lock the file mapped at %#x", a.Start), 0)
	}
}
