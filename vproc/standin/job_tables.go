package standin

import (
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Only clone(2) can give two processes one descriptor table, and execve(2) ends that. So the placeholders of such
// members share their table from the start, and pause instead of executing a program. See decision 0128.

// planTables returns the tasks that must be created with CLONE_FILES: those on the ways between the members that share
// a table, in the tree of who creates whom.
func planTables(members []Member, steps []step) (map[int32]bool, error) {
	creator, depth := map[int32]int32{}, map[int32]int{}
	for _, s := range steps {
		if s.do == forkChild || s.do == forkSibling {
			creator[s.pid], depth[s.pid] = s.by, depth[s.by]+1
		}
	}
	inherits, tables, first := map[int32]bool{}, map[int32]int32{}, map[int32]int32{}
	for _, m := range members {
		if tables[m.PID] = m.Table; first[m.Table] == 0 {
			first[m.Table] = m.PID
		}
	}
	for _, m := range members {
		for a, b := m.PID, first[m.Table]; m.Table != 0 && a != b; {
			if depth[a] < depth[b] {
				a, b = b, a
			}
			if inherits[a], a = true, creator[a]; tables[a] != 0 && tables[a] != m.Table {
				return nil, fmt.Errorf("process %d shares its descriptor table with process %d, "+
					"but a relative between them shares another one", m.PID, first[m.Table])
			}
			tables[a] = m.Table
		}
	}
	return inherits, nil
}

// settleTable gives a member its own table, unless it shares one.
func (b *jobBuilder) settleTable(m Member) error {
	s := b.tasks[m.PID]
	if s.sharesTable = m.Table != 0; !s.sharesTable {
		return b.callAll(s, []sys.Call{{Nr: unix.SYS_UNSHARE, Args: [6]uint64{unix.CLONE_FILES}}})
	}
	// It must not report a child to descriptor 1, which will be a file of an earlier member.
	sh := b.sheet()
	sh.setAction(unix.SIGCHLD, ignoreSignal)
	return b.carryOut(s, sh)
}

// resetTable begins prepare for a placeholder that shares its table. That may have the descriptors of an earlier
// member, which this one will get again.
func (s *sheet) resetTable(self int32) {
	s.order(0, unix.SYS_CLOSE_RANGE, 0, 1<<32-1, 0)
	for range daemonFD {
		s.order(sys.Needed, unix.SYS_PIDFD_OPEN, uint64(self))
	}
	s.setAction(unix.SIGCHLD, defaultAction)
}
