package place

import "ssi/internal/id"

// Stage is a step of a migration that changes what this node's kernel shows of a process.
type Stage uint8

// The stages. Frozen is followed by Left or Thawed, and Arriving by Arrived.
const (
	Frozen   Stage = iota // the process is stopped for a migration from this node
	Left                  // it runs on its target
	Thawed                // the attempt has ended, whatever its outcome
	Arriving              // a task with its PID may be an incomplete copy
	Arrived               // that attempt has ended, whatever its outcome
	Reported              // rexecd says that it is a guest here, which overrules Left
)

// WatchStages has f told of each stage, before the call that causes it returns. It must precede all other use of the
// table. f runs without the table's lock.
func (t *Table) WatchStages(f func(Stage, ...id.PID)) { t.stage = f }

// Freeze records that processes are frozen for a migration, until thaw is called.
func (t *Table) Freeze(pids []id.PID) (thaw func()) {
	t.stage(Frozen, pids...)
	return func() { t.stage(Thawed, pids...) }
}
