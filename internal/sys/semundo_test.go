package sys

import (
	"encoding/binary"
	"testing"

	"golang.org/x/sys/unix"
)

func TestUndoProbes(t *testing.T) {
	if !Can(unix.CAP_SYS_ADMIN) {
		t.Skip("skipped: an IPC namespace needs root")
	}
	const undo, last = 0x1000, 299
	err := OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWIPC); err != nil {
			return err
		}
		do := func(nr uintptr, a, b, c int, memory []byte) *Call {
			call := &Call{Nr: nr, Args: [6]uint64{uint64(a), uint64(b), uint64(c)}}
			if memory != nil {
				call.Mem = []Memory{{Arg: 1, Data: memory}}
			}
			_ = Make(call)
			return call
		}
		id := int(do(unix.SYS_SEMGET, unix.IPC_PRIVATE, last+1, 0o600, nil).Ret)
		for _, step := range []struct {
			by, flags int16
			holds     bool
		}{{1, 0, false}, {-1, undo, true}, {1, undo, false}, {1, undo, true}, {32765, 0, true}, {-1, undo, false}, {-1, undo, true}} {
			operation, _ := binary.Append(nil, binary.NativeEndian, [3]int16{last, step.by, step.flags})
			if e := do(unix.SYS_SEMOP, id, 0, 1, operation).Errno(); e != 0 {
				return e
			}
			const getVal = 12
			holds, before := false, do(unix.SYS_SEMCTL, id, last, getVal, nil).Ret
			for _, p := range UndoProbes() {
				e := do(unix.SYS_SEMOP, p.ID, 0, len(p.Operations)/OperationSize, p.Operations).Errno()
				if holds = holds || e == unix.ERANGE; e != unix.ERANGE && e != unix.EAGAIN {
					t.Errorf("after %+v a probe says %v", step, e)
				}
			}
			if after := do(unix.SYS_SEMCTL, id, last, getVal, nil).Ret; holds != step.holds || after != before {
				t.Errorf("after %+v: %v, and %d became %d", step, holds, before, after)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
