package image

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
	"ssi/vproc/socket"
)

// Members of a job may share a descriptor table (CLONE_FILES of clone(2)). Their tasks on the target then share one
// too. The first member describes its files, and each later one clears the table and gets them back from Commons. See
// decision 0128.

// tableKind is something that threads share, as a type of kcmp(2).
type tableKind int

func (k tableKind) String() string {
	return map[tableKind]string{sys.KcmpVM: "address space", sys.KcmpFiles: "descriptor table",
		sys.KcmpFS: "working directory"}[k]
}

// compare orders those of two threads. That of a thread that has exited equals none.
func (k tableKind) compare(a, b int) int {
	order, err := sys.Compare(a, b, int(k), 0, 0)
	if err != nil {
		return -1
	}
	return order
}

// FindSharedTables sets Child.Table for the members of a job. The result is reliable only if they are frozen.
func FindSharedTables(job []*Child) {
	tasks := map[*Child]int{}
	for _, c := range job {
		tasks[c] = proc.Task(int(c.Pid))
	}
	compare := func(a, b *Child) int { return tableKind(sys.KcmpFiles).compare(tasks[a], tasks[b]) }
	alive := slices.DeleteFunc(slices.Clone(job), func(c *Child) bool { return c.Status != nil })
	slices.SortStableFunc(alive, compare)
	for i := 1; i < len(alive); i++ {
		if a, b := alive[i-1], alive[i]; compare(a, b) == 0 {
			if a.Table == 0 {
				a.Table = a.Pid
			}
			b.Table = a.Table
		}
	}
}

// tableID returns Child.Table for the process.
func (p *Process) tableID(pid int) int32 {
	if i := slices.IndexFunc(p.Job, func(c *Child) bool { return int(c.Pid) == pid }); i >= 0 {
		return p.Job[i].Table
	}
	return 0
}

// SharesTable reports whether the process shares its descriptor table with other members of its job. If so, it is
// restored without its dumpable flag, and SetDumpable must follow when all members are restored. Otherwise its user
// could take the files that root opens for the later ones.
func (p *Process) SharesTable() bool { return p.tableID(p.PID()) != 0 }

// StaysHidden reports whether SetDumpable must follow the restore.
func (p *Process) StaysHidden() bool {
	return p.SharesTable() && p.Settings[unix.PR_SET_DUMPABLE]&1 != 0
}

// SetDumpable sets the dumpable flag of a frozen process.
func SetDumpable(p *inject.Process) {
	_, _ = p.Main().Call("", unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, 1) // fails only if the process was killed
}

// findSharers returns an error for each of some frozen processes that shares what it could not share after a restore.
// inJob allows descriptor tables that only these processes have.
func findSharers(pids []int, inJob bool) map[int]error {
	found := map[int]error{}
	all := others{but: func(pid int) bool { return slices.Contains(pids, pid) }}
	outside := all.pids()
	for _, kind := range []tableKind{sys.KcmpFS, sys.KcmpFiles, sys.KcmpVM} {
		sorted := slices.SortedFunc(slices.Values(pids), kind.compare)
		note := func(pid, other int) {
			// It is busy because the child of vfork(2) wakes its parent before it leaves their address space.
			found[pid] = fmt.Errorf("it shares its %s with process %d; %w", kind, other, socket.ErrBusy)
		}
		for i := 1; i < len(sorted) && (!inJob || kind != sys.KcmpFiles); i++ {
			if kind.compare(sorted[i-1], sorted[i]) == 0 {
				note(sorted[i-1], sorted[i])
			}
		}
		for _, other := range outside {
			if i, shares := slices.BinarySearchFunc(sorted, other, kind.compare); shares {
				note(sorted[i], other)
			}
		}
	}
	return found
}

// checkTables fails if the process shares what threads share with another process; see clone(2).
func (s *Snapshot) checkTables() error {
	if !s.counted && !s.mayShareTables && !s.hasThreadTables() { // those would mislead the Inspector
		return nil
	} else if s.set == nil {
		return findSharers([]int{s.p.Task()}, false)[s.p.Task()]
	}
	if s.set.sharers == nil {
		var pids []int
		for _, p := range s.set.members {
			pids = append(pids, p.Task())
		}
		s.set.sharers = findSharers(pids, s.InJob())
	}
	return s.set.sharers[s.p.Task()]
}

// checkSharedTable follows takeFiles. The locks of F_SETLK belong to the table, and would end when it is cleared.
func (s *Snapshot) checkSharedTable() error {
	if s.tableID(s.p.PID) == 0 {
		return nil
	}
	s.set.shares = true
	if slices.ContainsFunc(s.open, (*openFile).hasTableLock) {
		return errors.New("it has an F_SETLK lock, and shares its descriptor table with another process")
	}
	return nil
}

func (f *openFile) hasTableLock() bool {
	own := &openFile{File: &File{}, info: f.info}
	return !f.Passed && takeProcessLocks(own) == nil && len(own.Locks) > 0
}
