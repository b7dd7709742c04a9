package inject

import (
	"errors"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// parked calls f while a process is parked, and releases it.
func parked(t *testing.T, pid int, f func(*Process)) {
	testkit.Must(t, sys.OnThread(func() error {
		p, err := Seize(t.Context(), pid, nil)
		if err != nil {
			return err
		}
		if err = p.Park(false); err == nil {
			f(p)
		}
		return errors.Join(err, p.Release())
	}))
}

func statusOf(pid int, field string) string {
	status, _ := proc.File(pid, "status")
	return string(proc.Field(status, field))
}

func TestParkedBatchStopsOnce(t *testing.T) {
	pid, unharmed := cat(t)
	maps, _ := proc.File(pid, "maps")
	switches := func() int { n, _ := strconv.Atoi(statusOf(pid, "voluntary_ctxt_switches")); return n }
	parked(t, pid, func(p *Process) {
		var b Batch
		for range 200 {
			b.Call("getpid", unix.SYS_GETPID)
		}
		dir := make([]byte, 5)
		tried := b.Try(unix.SYS_CLOSE, -1)
		b.Call("chdir", unix.SYS_CHDIR, "/usr")
		b.Call("getcwd", unix.SYS_GETCWD, dir, len(dir))
		b.Call("needed", unix.SYS_CLOSE, -1)
		b.Call("not reached", unix.SYS_CLOSE, 0)
		before := switches()
		err := p.Main().Run(&b)
		if err == nil || !strings.HasPrefix(err.Error(), "needed: ") || tried.Err() != unix.EBADF || string(dir) != "/usr\x00" {
			t.Errorf("%v in %q; %v", err, dir, tried.Err())
		}
		if n := switches() - before; n > 10 { // which includes the mapping for the arguments
			t.Errorf("the thread has waited %d times", n)
		}
	})
	unharmed()
	if after, _ := proc.File(pid, "maps"); string(after) != string(maps) {
		t.Errorf("it has\n%s\nand had\n%s", after, maps)
	}
}

func TestStopDuringBatch(t *testing.T) {
	pid, unharmed := cat(t)
	parked(t, pid, func(p *Process) {
		var b Batch
		b.Call("kill", unix.SYS_KILL, pid, unix.SIGSTOP)
		own := b.Call("getpid", unix.SYS_GETPID)
		if err := p.Main().Run(&b); err != nil || own.Value != int64(pid) || !p.GroupStopped() {
			t.Errorf("%v: process %d, stopped: %v", err, own.Value, p.GroupStopped())
		}
	})
	testkit.Eventually(t, "it stays stopped", func() bool { return strings.HasPrefix(statusOf(pid, "State"), "T") })
	testkit.Must(t, unix.Kill(pid, unix.SIGCONT))
	unharmed()
}

func TestKillDuringBatch(t *testing.T) {
	pid, _ := cat(t)
	testkit.Must(t, sys.OnThread(func() error {
		p, err := Seize(t.Context(), pid, nil)
		if err != nil {
			return err
		}
		defer p.Kill()
		var b Batch
		b.Call("kill", unix.SYS_KILL, pid, unix.SIGKILL)
		b.Call("getpid", unix.SYS_GETPID)
		if err := errors.Join(p.Park(false), p.Main().Run(&b)); !errors.Is(err, ErrEnded) {
			t.Errorf("got %v, want %v", err, ErrEnded)
		}
		return nil
	}))
}

// The tracer ends while the thread is blocked within a batch, or after one. The next tracer resumes the program.
func TestTracerDiesInBatch(t *testing.T) {
	pid, unharmed := cat(t)
	for _, blocked := range []bool{true, false} {
		ended := make(chan *State, 1)
		go sys.OnThread(func() error {
			defer close(ended)
			p, err := Seize(t.Context(), pid, nil)
			if err != nil {
				return err
			}
			state, main := p.State(), p.Main()
			var b Batch
			b.Call("getpid", unix.SYS_GETPID)
			b.Call("getpid", unix.SYS_GETPID)
			if err = errors.Join(p.Park(false), main.Run(&b)); err == nil && blocked {
				b = Batch{}
				b.Try(unix.SYS_NANOSLEEP, b.Words(600, 0), 0)
				r := main.Registers.Calling(p.code+loopOffset, 0, [6]uint64{})
				r.BX, r.R12 = p.scratch+8+uint64(len(b.data)), p.scratch
				_, err = p.Memory.WriteAt(b.appendOrders(make([]byte, 8), p.scratch+8), int64(p.scratch))
				err = errors.Join(err, main.tracee().SetRegisters(r), unix.PtraceCont(pid, 0))
			}
			if err == nil {
				ended <- state
				runtime.Goexit()
			}
			return err
		})
		state := testkit.Receive(t, "the tracer", ended)
		if state == nil {
			t.Fatal("the first tracer has failed")
		}
		testkit.Eventually(t, "it waits without a tracer", func() bool {
			call, _ := proc.ReadSyscall(pid)
			const pause = 34
			return statusOf(pid, "TracerPid") == "0" && (call.Nr == pause) != blocked && !call.Running
		})
		testkit.Must(t, sys.OnThread(func() error {
			p, err := Seize(t.Context(), pid, nil)
			if err != nil {
				return err
			}
			if !p.Abandoned() || !p.Recover(state) {
				t.Errorf("blocked %v: the thread is not parked", blocked)
			}
			return p.Release()
		}))
		unharmed()
	}
}
