package image

import (
	"fmt"

	"ssi/internal/sys"
	"ssi/vproc/socket"
)

// checkTables fails if the process shares what threads share with another process; see clone(2). Even members of a Set
// would each get their own.
func (s *Snapshot) checkTables() error {
	if !s.counted && !s.mayShareTables {
		return nil
	}
	all := others{but: func(pid int) bool { return pid == s.p.PID }}
	for _, pid := range all.pids() {
		for _, table := range [...]struct {
			kind int
			name string
		}{{sys.KcmpVM, "address space"}, {sys.KcmpFiles, "descriptor table"}, {sys.KcmpFS, "working directory"}} {
			// It is busy because the child of vfork(2) wakes its parent before it leaves their address space.
			if order, err := sys.Compare(s.p.PID, pid, table.kind, 0, 0); err == nil && order == 0 {
				return fmt.Errorf("it shares its %s with process %d; %w", table.name, pid, socket.ErrBusy)
			}
		}
	}
	return nil
}
