package inject

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"
)

// errDying is the error about a thread that was killed, and has stopped once more: see PTRACE_O_TRACEEXIT.
var errDying = errors.New("the process is exiting")

// Witness has the thread make a call that never sleeps, returns 0 if it succeeds, and changes something that outlives
// the process. So it tells of the success also if the process is killed meanwhile.
func (t *Thread) Witness(nr int, args ...any) (value int64, err error) {
	var b Batch
	c, made, options := b.Try(nr, args...), false, t.p.options()
	err = t.run(&b, func() (err error) {
		if err := t.tracee().SetOptionsUnfiltered(options | unix.PTRACE_O_TRACEEXIT); err != nil {
			return err
		}
		value, err = t.call(nr, c.at(t.p.scratch))
		if made = err == nil; !errors.Is(err, errDying) &&
			!t.stopsToEnd(t.tracee().SetOptionsUnfiltered(options) != nil) {
			return err
		}
		if r, err := t.tracee().Registers(); !made && err == nil && r.Call == int64(nr) && r.AX == 0 {
			value, made = 0, true
		}
		_ = unix.PtraceCont(t.TID, 0) // it stands still
		return ErrEnded
	})
	if made {
		return value, nil
	}
	return 0, err
}

// stopsToEnd reports whether the thread is in that last stop; if it was killed, it waits for that.
func (t *Thread) stopsToEnd(killed bool) bool {
	for limit := time.Now().Add(time.Second); ; time.Sleep(100 * time.Microsecond) {
		ws, there, err := t.wait(unix.WNOHANG)
		if there || err != nil || !killed || time.Now().After(limit) {
			return there && ws>>16 == unix.PTRACE_EVENT_EXIT
		}
	}
}
