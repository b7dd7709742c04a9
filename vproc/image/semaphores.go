package image

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/sys"
	"ssi/vproc/inject"
	"ssi/vproc/socket"
)

// What a process has to undo on a semaphore (SEM_UNDO) is with the process while it runs on the semaphore's node, and
// with the role iod there while it does not. It must not be in both places: neither part would be right at its end. So
// it neither leaves nor enters that node meanwhile.

func errHolds(identifier int32) error {
	return fmt.Errorf("it holds a semaphore of set %d by SEM_UNDO, and would leave or enter the node of that; %w",
		identifier, socket.ErrBusy)
}

// checkUndo refuses a process that would leave it.
func (s *Snapshot) checkUndo() error {
	if s.keeper == nil {
		return nil
	}
	for some := range slices.Chunk(sys.UndoProbes(), 8) {
		var b inject.Batch
		var calls []*inject.Call
		for _, p := range some {
			calls = append(calls, b.Try(unix.SYS_SEMOP, p.ID, p.Operations, len(p.Operations)/sys.OperationSize))
		}
		if err := s.p.Main().Run(&b); err != nil {
			return err
		}
		for i, c := range calls {
			if errors.Is(c.Err(), unix.ERANGE) {
				return errHolds(int32(some[i].ID))
			}
		}
	}
	return nil
}

// checkUndo refuses one that would enter it.
func (r *Restorer) checkUndo() error {
	if r.move == nil || len(sys.UndoProbes()) == 0 {
		return nil
	}
	held := api.HeldSemaphore{PID: int32(r.p.PID)}
	if err := askIOD(r.ctx, api.MethodHeldSemaphore, held, &held); errors.Is(err, errNoRole) {
		return nil
	} else if err != nil || held.ID == 0 {
		return err
	}
	return errHolds(held.ID)
}
