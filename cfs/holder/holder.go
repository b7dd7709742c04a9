// Package holder finds the processes of this node that rely on a file lock.
//
// FUSE names only the process that took a lock. But a lock is shared by every process that inherits its descriptor,
// and programs such as flock(1) hold one on behalf of their children. The package therefore reads proc(5), which must
// be the kernel's own. It sends no request to a file system, but it can wait for a process that waits for one.
//
// PID 1 and the calling process keep descriptors for others, and never count as holders.
package holder

import (
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
)

// maxRounds limits how often a search is repeated because processes exit or fork meanwhile.
const maxRounds = 100

// Set describes the holders of the locks that a file had at some time: the processes that took them, the processes
// that have the file open, and all descendants of these.
type Set struct {
	File   File
	At     Time
	Takers []int
	// Newcomers opened the file after At and were not holders. Their descriptors do not count, nor do the copies that
	// their later children inherit.
	Newcomers []Process
}

// member is a process with its open files.
type member struct {
	task
	files map[File]bool
}

func (m *member) hasOpen(file File) bool {
	_, open := m.files[file]
	return open
}

// lineage is a process preceded by its ancestors, the oldest first.
type lineage []*member

func (l lineage) last() *member { return l[len(l)-1] }

// in reports whether the last process of the lineage belongs to a set.
func (l lineage) in(s Set) bool {
	newcomer := false
	for _, m := range l {
		newcomer = newcomer && m.Start >= s.At || slices.Contains(s.Newcomers, m.Process)
		if m.Start <= s.At && slices.Contains(s.Takers, m.PID) || m.hasOpen(s.File) && !newcomer {
			return true
		}
	}
	return false
}

func (l lineage) inAny(sets []Set) bool { return slices.ContainsFunc(sets, l.in) }

// search caches the lineages that one query has read, by thread ID.
type search map[int]lineage

// lineage returns that of a thread. It is empty for a process that never counts as a holder.
func (s search) lineage(tid int) (lineage, error) {
	if l, known := s[tid]; known || tid <= 1 {
		return l, nil
	}
	for range maxRounds {
		t, err := readTask(tid)
		if err != nil || t.PID == 1 || t.PID == os.Getpid() {
			return nil, err
		}
		ancestors, err := s.lineage(t.parent)
		if gone(err) { // the process has a new parent by now
			continue
		} else if err != nil {
			return nil, err
		}
		files, err := t.openFiles()
		s[tid] = append(slices.Clip(ancestors), &member{t, files})
		return s[tid], err
	}
	return nil, fmt.Errorf("the parent of thread %d keeps changing", tid)
}

// find returns the processes whose lineages match.
func find(match func(lineage) bool) (found []*member, err error) {
	pids, err := proc.Numbers("/proc")
	s := search{}
	for _, pid := range pids {
		l, err := s.lineage(pid)
		if unlessGone(err) != nil {
			return found, err
		}
		if len(l) > 0 && match(l) {
			found = append(found, l.last())
		}
	}
	return found, err
}

// Includes reports whether a thread belongs to any of the sets.
func Includes(sets []Set, tid int) (bool, error) {
	l, err := search{}.lineage(tid)
	return l.inAny(sets), err
}

// living returns the processes of the sets that can still run.
func living(sets []Set) ([]*member, error) {
	return find(func(l lineage) bool { return !l.last().killed && l.inAny(sets) })
}

// CanWrite reports whether a process of the sets has a writable descriptor or a shared mapping of a file.
func CanWrite(sets []Set, file File) (bool, error) {
	holders, err := living(sets)
	for _, m := range holders {
		if m.files[file] {
			return true, nil
		}
		if mapped, err := m.mapsShared(file); mapped || err != nil {
			return mapped, err
		}
	}
	return false, err
}

// KillMappers kills the processes of the sets that have a shared mapping of a file, and returns their PIDs.
func KillMappers(sets []Set, file File) (pids []int, err error) {
	holders, err := living(sets)
	for _, m := range holders {
		mapped, err := m.mapsShared(file)
		if mapped {
			pids, err = append(pids, m.PID), m.signal(unix.SIGKILL)
		}
		if err != nil {
			return pids, err
		}
	}
	return pids, err
}
