package standin

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// Whatever is killed, nothing hangs, and the next process has its place.
func TestKilled(t *testing.T) {
	k := start(t)
	for _, kill := range []func() int32{
		func() int32 { return k.m.root },
		func() int32 { return 40000 },
	} {
		c := k.create(shell(home(40001, 40001), "echo up; read x; read x"))
		_ = c.line()
		k.m.mu.Lock()
		pid := kill()
		k.m.mu.Unlock()
		testkit.Must(t, unix.Kill(int(pid), unix.SIGKILL))
		_ = unix.PidfdSendSignal(int(c.pidfd.Fd()), unix.SIGKILL, nil, 0)
		testkit.Eventually(t, "it ends", func() bool {
			select {
			case <-k.exits:
			default:
			}
			return unix.Kill(40001, 0) == unix.ESRCH
		})
		k.m.Release(40001)
		testkit.Eventually(t, "the next has its place", func() bool {
			c, err := k.try(shell(home(40001, 40001), who))
			return err == nil && c.line() == "40001 40000 40001 40000"
		})
		testkit.Eventually(t, "it ends too", func() bool {
			return unix.Kill(40001, 0) == unix.ESRCH
		})
	}
}

// What is told late of the end of an earlier process does not count for the one that has its PID now.
func TestLateNews(t *testing.T) {
	k := start(t)
	c := k.create(shell(home(40001, 40001), "read x; exit 7"))
	k.m.Release(c.pid)
	k.m.mu.Lock()
	k.m.endUnneeded()
	k.m.mu.Unlock()
	report := make([]byte, sys.ReportSize)
	binary.NativeEndian.PutUint64(report, uint64(c.pid))
	_, err := k.m.toUs.Write(report)
	testkit.Must(t, err)
	other := k.create(shell(home(40002, 40002), "exit 3"))
	other.exit() // so that report was read
	testkit.Must(t, c.in.Close())
	if e := c.exit(); e.Status.ExitStatus() != 7 {
		t.Errorf("it ends with %#x", e.Status)
	}
}

// The next daemon ends what an earlier one left.
func TestEarlier(t *testing.T) {
	k := start(t)
	k.create(shell(home(40001, 40001), "read x"))
	if len(standIns()) != 2 {
		t.Fatalf("stand-ins: %v", standIns())
	}
	next, err := New(Config{Log: slog.New(slog.DiscardHandler)})
	testkit.Must(t, err)
	defer next.Close()
	if left := standIns(); len(left) > 0 {
		t.Errorf("left: %v", left)
	}
	if unix.Kill(40001, 0) != nil {
		t.Error("the command was ended too")
	}
}

// Many at once, as pipelines of many shells make them.
func TestMany(t *testing.T) {
	k := start(t)
	const shells, jobs = 5, 12
	var g sync.WaitGroup
	got := make([]string, shells*jobs)
	for i := range shells * jobs {
		sh := int32(40000 + 1000*(i%shells))
		pid := sh + 1 + int32(i/shells)
		p := proc.Place{PID: pid, Parent: sh, ParentGroup: sh, ParentSession: sh, Group: sh + 1 + int32(i/shells)/3*3, GroupParent: sh, Session: sh}
		g.Go(func() {
			r, w, _ := os.Pipe()
			null, _ := os.Open(os.DevNull)
			_, pidfd, err := createCommand(t, k.m, &proc.Spec{Argv: []string{"sh", "-c", who + "; exec sleep 1000"}, Env: []string{"PATH=/usr/bin:/bin"}, Dir: "/", Place: p}, []*os.File{null, w, null})
			_, _ = w.Close(), null.Close()
			if err != nil {
				got[i] = err.Error()
				return
			}
			c := &command{kit: k, out: r}
			if line, want := c.line(), fmt.Sprint(pid, sh, p.Group, sh); line != want {
				got[i] = line + ", want " + want
			}
			_ = unix.PidfdSendSignal(int(pidfd.Fd()), unix.SIGKILL, nil, 0)
			_, _ = pidfd.Close(), r.Close()
		})
	}
	g.Wait()
	got = slices.DeleteFunc(got, func(s string) bool { return s == "" })
	for _, s := range got {
		t.Error(s)
	}
	for range shells * jobs {
		k.m.Release(testkit.Receive(t, "all ends are told", k.exits).PID)
	}
	testkit.Eventually(t, "only the root is left", func() bool { return len(k.m.StandIns()) == 1 })
}

// That an earlier process with the same PID has ended does not make the next one
// forgotten.
func TestSamePID(t *testing.T) {
	k := start(t)
	first := k.create(shell(home(40001, 40001), "exit 1"))
	_ = first.exit()
	k.m.ended.mu.Lock() // as Release, but nobody looks yet
	k.m.ended.pids = append(k.m.ended.pids, 40001)
	k.m.ended.mu.Unlock()
	next := k.create(shell(home(40001, 40001), "read x; exit 2"))
	k.m.mu.Lock()
	k.m.endUnneeded()
	k.m.mu.Unlock()
	_ = next.in.Close()
	if e := next.exit(); e.Status.ExitStatus() != 2 {
		t.Errorf("%+v", e)
	}
}

// TestNewProgram: when one more stand-in executes their program, the others do not take later orders for such that they have
// carried out.
func TestNewProgram(t *testing.T) {
	k := start(t)
	_, err := k.try(&proc.Spec{Argv: []string{"cat"}, Place: home(40001, 40001)})
	testkit.Must(t, err)
	k.m.mu.Lock()
	defer k.m.mu.Unlock()
	for range 2 {
		k.m.end(k.m.all[k.m.root])
		testkit.Must(t, k.m.ensureRoot(t.Context()))
		testkit.Must(t, k.m.name(k.m.all[40000]))
	}
}

// deadSpawner is a spawn daemon that dies during a request.
type deadSpawner struct{}

func (deadSpawner) Spawn(context.Context, *proc.Spec, []*os.File) (int32, *os.File, error) {
	return 0, nil, unix.ECONNRESET
}

// The death of the spawn daemon is no reason to give a command another PID.
func TestSpawnDaemonDies(t *testing.T) {
	k := start(t)
	k.m.mu.Lock()
	k.m.c.Spawn = deadSpawner{}
	k.m.mu.Unlock()
	_, err := k.try(shell(home(40001, 40001), "true"))
	if !errors.Is(err, unix.ECONNRESET) || errors.As(err, new(*Unplaceable)) {
		t.Errorf("got %#v, want the daemon's error", err)
	}
}
