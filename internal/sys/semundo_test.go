package sys

import (
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

// What a thread has to undo is taken from it exactly, and what it is given is undone at its end.
func TestAdjustments(t *testing.T) {
	if !Can(unix.CAP_SYS_ADMIN) {
		t.Skip("skipped: an IPC namespace needs root")
	}
	const undo, last = 0x1000, 299
	do := Semop(func(set int, operations []byte) error {
		c := Call{Nr: unix.SYS_SEMOP, Args: [6]uint64{uint64(set), 0, uint64(len(operations) / OperationSize)},
			Mem: []Memory{{Arg: 1, Data: operations}}}
		if err := Make(&c); err != nil || c.Errno() == 0 {
			return err
		}
		return c.Errno()
	})
	err := OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWIPC); err != nil {
			return err
		}
		id, _, _ := unix.Syscall(unix.SYS_SEMGET, unix.IPC_PRIVATE, last+1, 0o600)
		set := int(id)
		for _, step := range []struct{ plain, undone, by int }{
			{1, 0, 0}, {0, -1, 1}, {0, 1, -1}, {-1, semMost, -semMost}, {0, -semMost, semMost}, {20000, -77, 77}, {0, 5, -5},
		} {
			for _, operation := range [][]byte{appendOperation(nil, last, step.plain, 0), appendOperation(nil, last, step.undone, undo)} {
				_ = do(set, operation) // those of 0 may fail
			}
			before := valueOf(set, last)
			taken, err := do.Take()
			want := slices.DeleteFunc([]Adjustment{{set, last, step.by}}, func(a Adjustment) bool { return a.By == 0 })
			if err != nil || !slices.Equal(taken, want) {
				t.Errorf("after %+v: %v, %v", step, taken, err)
			}
			if err := unix.Unshare(unix.CLONE_SYSVSEM); err != nil || valueOf(set, last) != before {
				t.Errorf("after %+v: %d became %d, %v", step, before, valueOf(set, last), err)
			}
		}
		before := valueOf(set, last)
		given := []Adjustment{{set, 0, 3}, {set, 1, -semMost - 1}, {set, last, -9}, {set + 1, 0, 1}, {set, 0, semMost}, {set, -1, 1}}
		if rest, err := do.Give(given); err == nil || !slices.Equal(rest, given[4:]) {
			t.Errorf("not given: %v, %v", rest, err)
		}
		if taken, err := do.Take(); err != nil || !slices.Equal(taken, given[:3]) {
			t.Errorf("taken: %v, %v", taken, err)
		}
		_, _ = do.Give(given[:3])
		if err := unix.Unshare(unix.CLONE_SYSVSEM); err != nil || valueOf(set, 0) != 3 || valueOf(set, last) != before-9 {
			t.Errorf("at the end: %d and %d, %v", valueOf(set, 0), valueOf(set, last), err)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
