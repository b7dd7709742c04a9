package image

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/inspect"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
	"ssi/vproc/socket"
)

// A mapping keeps its open file description, and with it a lock of flock(2), after the last descriptor is closed.
// A JVM holds its hsperfdata file in this way. Without a descriptor, that description cannot be asked for its locks.
// However, if the process has taken a lock that none of its descriptors holds, and no other process can hold it, then
// the mapping does.

// takeMappedLocks finds the locks that only a shared mapping holds.
func (s *Snapshot) takeMappedLocks() error {
	for _, a := range s.areas {
		if a.Inode == 0 || !a.has("ms") {
			continue
		}
		locks, err := s.flocksOn(a)
		if err == nil && len(locks) > s.flocksByDescriptor(a.Inode) {
			err = s.takeMappedLock(a, locks)
		}
		if err != nil {
			return a.wrap(err)
		}
	}
	return nil
}

// flocksOn returns the locks of flock(2) that the process has taken on the file of an area.
func (s *Snapshot) flocksOn(a area) (locks []*Lock, _ error) {
	switch in := s.Inodes[a.Inode-1]; {
	case in.Unlinked || in.Object != "" || in.Alias != "":
		return nil, nil
	case !s.cfs[in.Device] && s.keeper != nil: // see checkWritten; reading the list takes milliseconds
		return nil, nil
	case !s.cfs[in.Device]:
		return kernelFlocks(s.p.PID, a.file)
	}
	s.findOthers() // before this process has the file
	held, err := s.heldLocks(a.Inode)
	if errors.Is(err, unix.ENOTTY) { // the cfs daemon is of an earlier release
		return nil, nil
	}
	for _, h := range held {
		if h.Flock && h.PID == uint32(s.p.PID) {
			locks = append(locks, &Lock{Kind: "FLOCK", Write: h.Write, Moves: s.keeper != nil, Pid: h.PID})
		}
	}
	return locks, err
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

// kernelFlocks searches proc_locks(5) for a process and an area.file.
func kernelFlocks(pid int, file string) (locks []*Lock, _ error) {
	text, err := os.ReadFile("/proc/locks")
	for line := range strings.Lines(string(text)) {
		if w := strings.Fields(line); len(w) == 8 && w[1] == "FLOCK" && w[4] == strconv.Itoa(pid) &&
			w[5] == strings.Replace(file, " ", ":", 1) {
			locks = append(locks, &Lock{Kind: "FLOCK", Write: w[3] == "WRITE"})
		}
	}
	return locks, err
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
	a.Lock, in.Watched = locks[0], true // no other file will do
	return nil
}

// mayHaveLocks is false if the descriptor has been closed, or no lock was taken through it.
func (h holder) mayHaveLocks(onCFS bool) bool {
	if !onCFS {
		info, _ := proc.File(h.pid, "fdinfo/"+strconv.Itoa(h.fd))
		return bytes.Contains(info, []byte("\nlock:"))
	}
	pidfd, err := unix.PidfdOpen(h.pid, 0)
	fd := -1
	if err == nil {
		fd, err = unix.PidfdGetfd(pidfd, h.fd, 0)
		_ = unix.Close(pidfd)
	}
	if err != nil {
		return !errors.Is(err, unix.EBADF) && !errors.Is(err, unix.ESRCH)
	}
	defer func() { _ = unix.Close(fd) }()
	locks, err := ManagedLocks(fd)
	return len(locks) > 0 || err != nil && !errors.Is(err, unix.EBADF) // that is for O_PATH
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
			if f.link == path && f.pid != s.p.PID {
				return f.pid
			}
		}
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
