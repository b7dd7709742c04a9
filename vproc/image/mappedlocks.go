package image

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/inject"
	"ssi/vproc/socket"
)

// A mapping keeps its open file description, and with it a lock of flock(2), after the last descriptor is closed. A JVM
// holds its hsperfdata file in this way. Linux does not tell which description a mapping has. However, if the process
// has taken a lock that none of its descriptors holds, and no other process has the file, then the mapping holds it.

// takeMappedLocks finds the locks that only a shared mapping holds.
func (s *Snapshot) takeMappedLocks() error {
	for _, a := range s.areas {
		if a.Inode == 0 || !a.has("ms") {
			continue
		}
		locks, err := s.flocksOn(a)
		if err == nil && len(locks) > 0 && !s.flocksByDescriptor(a.Inode) {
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

func (s *Snapshot) flocksByDescriptor(n uint32) bool {
	return slices.ContainsFunc(s.Files, func(f *File) bool {
		return f.Inode == n && slices.ContainsFunc(f.Locks, func(l *Lock) bool { return l.Kind == "FLOCK" })
	})
}

func (s *Snapshot) takeMappedLock(a area, locks []*Lock) error {
	another := func(o area) bool { return o.Inode == a.Inode && o.Area != a.Area }
	if len(locks) > 1 || slices.ContainsFunc(s.areas, another) {
		return fmt.Errorf("the file is locked, and the mapping that holds the lock is not known; %w", socket.ErrBusy)
	}
	in := s.Inodes[a.Inode-1]
	s.findOthers()
	if pid := s.otherUser(a); pid != 0 {
		return fmt.Errorf("the file is locked, and process %d may share the lock; %w", pid, socket.ErrBusy)
	}
	a.Lock, in.Watched = locks[0], true // no other file will do
	return nil
}

// otherUser returns another process that has the file of an area open or mapped, or 0.
func (s *Snapshot) otherUser(a area) int {
	path := string(s.Inodes[a.Inode-1].Path)
	if holders := s.others.holders(path, a.inode()); len(holders) > 0 {
		return holders[0].pid
	}
	if s.set != nil { // its members are not among the others
		for _, f := range s.set.files {
			if f.link == path && f.pid != s.p.PID {
				return f.pid
			}
		}
		for _, p := range s.set.members {
			if p != s.p && slices.ContainsFunc(parseAreas(string(p.Maps)), func(o area) bool { return o.file == a.file }) {
				return p.PID
			}
		}
	}
	return s.others.mapper(a.file)
}

// mappedLock returns the lock that a mapping of an inode holds, or nil.
func (p *Process) mappedLock(n uint32) *Lock {
	if i := slices.IndexFunc(p.Areas, func(a *Area) bool { return a.Inode == n && a.Lock != nil }); i >= 0 {
		return p.Areas[i].Lock
	}
	return nil
}

// lockAgain follows mapAgain.
func (a *Area) lockAgain(b *inject.Batch) {
	if a.Lock != nil {
		a.Lock.takeAgain(b, fmt.Sprintf("lock the file mapped at %#x", a.Start), 0)
	}
}
