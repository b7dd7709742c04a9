package usage

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// dumped is how the process elsewhere has ended, and used what it has.
const dumped = unix.WaitStatus(unix.SIGKILL) | coreFlag

func used() Usage { return Usage{70 * time.Second, 8 * time.Second, 123456} }

// TestMain is also parent.c, in Go.
func TestMain(m *testing.M) {
	if os.Getenv("USAGE_PARENT") == "" {
		os.Exit(m.Run())
	}
	c := exec.Command("sleep", "600")
	_ = c.Start()
	fmt.Println(c.Process.Pid)
	_ = c.Wait()
	r, core := c.ProcessState.SysUsage().(*syscall.Rusage), 0
	if c.ProcessState.Sys().(syscall.WaitStatus).CoreDump() {
		core = 1
	}
	fmt.Println(core, r.Utime.Sec, r.Stime.Sec, r.Maxrss)
}

// family is a parent and its child.
type family struct {
	t             *testing.T
	parent, child int
	in            io.Closer
	out           *bufio.Reader
}

func build(t *testing.T) string {
	if runtime.GOARCH != "amd64" {
		t.Skip("skipped: waits are corrected on x86-64")
	}
	testkit.NeedRoot(t, "traces processes")
	path := t.TempDir() + "/parent"
	if out, err := exec.Command(testkit.Program(t, "gcc"), "-w", "-pthread", "-o", path,
		"testdata/parent.c").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return path
}

func found(t *testing.T, argv ...string) *family {
	c := exec.Command(argv[0], argv[1:]...)
	c.Env = append(os.Environ(), "USAGE_PARENT=1")
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	in, err := c.StdinPipe()
	testkit.Must(t, err)
	out, err := c.StdoutPipe()
	testkit.Must(t, err)
	testkit.Must(t, c.Start())
	t.Cleanup(func() { _, _ = unix.Kill(-c.Process.Pid, unix.SIGKILL), c.Wait() })
	f := &family{t: t, in: in, out: bufio.NewReader(out)}
	f.child, err = strconv.Atoi(f.line())
	testkit.Must(t, err)
	r, _ := proc.RelativesOf(int32(f.child))
	f.parent = int(r.Parent)
	return f
}

func (f *family) line() string {
	line, _ := f.out.ReadString('\n')
	return strings.TrimSpace(line)
}

// await waits until a thread of the parent sleeps in one of these calls.
func (f *family) await(calls ...int64) {
	testkit.Eventually(f.t, "the parent sleeps", func() bool {
		tids, _ := proc.Numbers(fmt.Sprintf("/proc/%d/task", f.parent))
		return slices.ContainsFunc(tids, func(tid int) bool { call, _ := asleep(tid); return slices.Contains(calls, call) })
	})
}

func (f *family) deliver(l ledger, patience time.Duration) {
	ends := 0
	testkit.Must(f.t, l.deliver(f.t.Context(), f.child, dumped, used(), func() {
		ends++
		_ = unix.Kill(f.child, unix.SIGKILL)
	}, patience))
	if ends != 1 {
		f.t.Errorf("the child is ended %d times", ends)
	}
}

func (f *family) field(name string) string {
	status, _ := proc.File(f.parent, "status")
	return string(proc.Field(status, name))
}

func TestWaitsAreCorrected(t *testing.T) {
	parent := build(t)
	for _, argv := range [][]string{{parent, "wait4"}, {parent, "waitid"}, {parent, "handler"}, {parent, "busy"},
		{parent, "signalfd"}, {parent, "threads"}, {parent, "preempted"}, {parent, "preempted-second"},
		{os.Args[0], "Go"}} {
		t.Run(argv[1], func(t *testing.T) {
			f := found(t, argv...)
			switch argv[1] {
			case "busy":
			case "signalfd":
				f.await(sysEpollWait)
			default:
				f.await(unix.SYS_WAIT4, unix.SYS_WAITID, unix.SYS_RT_SIGSUSPEND)
			}
			f.deliver(ledger(t.TempDir()), testkit.Patience)
			if got := f.line(); got != "1 70 8 123456" {
				t.Errorf("the parent is told %q", got)
			}
		})
	}
}

// A wait that has begun is corrected even if it ends late, as on a busy machine.
func TestSlowWaitIsCorrected(t *testing.T) {
	f := found(t, build(t), "wait4")
	f.await(unix.SYS_WAIT4)
	testkit.Must(t, ledger(t.TempDir()).deliver(t.Context(), f.child, dumped, used(), func() {
		time.AfterFunc(3*waitTime, func() { _ = unix.Kill(f.child, unix.SIGKILL) })
	}, waitTime))
	if got := f.line(); got != "1 70 8 123456" {
		t.Errorf("the parent is told %q", got)
	}
}

// Such a parent is told what the kernel knows, and the time counts for its children all the same.
func TestParentsThatDoNotWait(t *testing.T) {
	parent := build(t)
	for _, c := range []struct {
		name string
		call int64
		argv []string
	}{
		{"elsewhere", sysEpollWait, []string{parent, "late"}},
		{"too late", unix.SYS_READ, []string{parent, "reader"}},
		{"stopped", unix.SYS_WAIT4, []string{parent, "wait4"}},
		{"traced", unix.SYS_WAIT4, []string{"strace", "-o/dev/null", parent, "wait4"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.Program(t, c.argv[0])
			f, l := found(t, c.argv...), ledger(t.TempDir())
			f.await(c.call)
			if c.name == "stopped" {
				testkit.Must(t, unix.Kill(f.parent, unix.SIGSTOP))
				testkit.Eventually(t, "it stops", func() bool { return f.field("State")[0] == 'T' })
			}
			tracer := f.field("TracerPid")
			f.deliver(l, waitTime)
			testkit.Eventually(t, "it is let go", func() bool { return f.field("TracerPid") == tracer })
			if c.name == "stopped" && f.field("State")[0] != 'T' {
				t.Error("it goes on")
			}
			if a, _ := l.read(f.parent); c.name != "traced" && a.Children.time() != 0 {
				t.Errorf("before it has waited its children have %+v", a.Children)
			}
			_ = unix.Kill(f.parent, unix.SIGCONT)
			if c.call != unix.SYS_WAIT4 {
				_ = f.in.Close()
			}
			if got := f.line(); !strings.HasPrefix(got, "0 0 0 ") {
				t.Errorf("the parent is told %q", got)
			}
			if a, _ := l.read(f.parent); a.Children.User.Round(time.Second) != used().User {
				t.Errorf("its children have %+v", a.Children)
			}
		})
	}
}

// Time counts once for each ancestor, when the child in between has ended.
func TestAncestors(t *testing.T) {
	f, l := found(t, build(t), "wait4"), ledger(t.TempDir())
	pidfd, err := unix.PidfdOpen(f.parent, 0)
	testkit.Must(t, err)
	parent := os.NewFile(uintptr(pidfd), "pidfd")
	defer func() { _ = parent.Close() }()
	seconds := func(pid int) [2]int {
		a, err := l.read(pid)
		testkit.Must(t, err)
		return [2]int{int(a.Own.User.Round(100*time.Second) / time.Second),
			int(a.Children.User.Round(100*time.Second) / time.Second)}
	}
	for _, own := range []time.Duration{500 * time.Second, 1000 * time.Second} { // it comes home twice
		testkit.Must(t, l.set(f.child, Account{Own: Usage{User: own}, Children: Usage{User: 200 * time.Second}}, nil))
	}
	want := func(when string, pid int, want [2]int) {
		if got := seconds(pid); got != want {
			t.Errorf("%s: %v, want %v", when, got, want)
		}
	}
	want("the child", f.child, [2]int{1000, 200})
	want("its parent", f.parent, [2]int{0, 0})
	testkit.Must(t, unix.Kill(f.child, unix.SIGKILL))
	f.line()
	want("its parent, after the wait", f.parent, [2]int{0, 1200})
	want("the next ancestor", os.Getpid(), [2]int{0, 0})
	_ = f.in.Close()
	testkit.Must(t, sys.Control(parent, func(fd int) error { return unix.Waitid(unix.P_PIDFD, fd, nil, unix.WEXITED, nil) }))
	want("the next ancestor, after the wait", os.Getpid(), [2]int{0, 1200})

	exit := proc.Exit{PID: int32(f.parent), UserTime: 1e6}
	for sweeps, want := range []float64{1201, 1201, 1} {
		if got := l.of(exit, parent).User.Round(time.Second); got.Seconds() != want {
			t.Errorf("after %d sweeps: %v, want %v s", sweeps, got, want)
		}
		testkit.Must(t, os.Chtimes(string(l)+"/lock", time.Time{}, time.Now().Add(-2*sweepTime)))
		testkit.Must(t, l.set(os.Getpid(), Account{}, nil))
	}
}

func TestEntryOfAnEarlierProcess(t *testing.T) {
	l := ledger(t.TempDir())
	p, err := processOf(os.Getpid())
	testkit.Must(t, err)
	p.Life--
	testkit.Must(t, l.store(&entry{Of: p, More: Account{Own: used()}}))
	if more, has := l.uncounted(os.Getpid()); has {
		t.Errorf("%+v", more)
	}
}

// Time that the kernel has counted is not booked again, although /proc shows it only in ticks.
func TestBriefCommandIsNotBooked(t *testing.T) {
	child := exec.Command("sleep", "100")
	testkit.Must(t, child.Start())
	defer func() { _, _ = child.Process.Kill(), child.Wait() }()
	l, pid := ledger(t.TempDir()), child.Process.Pid
	for i := 0; runTime(pid) < leastBooked && i < 1e6; i++ { // each stop costs it some time
		testkit.Must(t, unix.Kill(pid, unix.SIGSTOP))
		testkit.Must(t, unix.Kill(pid, unix.SIGCONT))
	}
	for _, used := range []time.Duration{leastBooked, time.Minute} {
		testkit.Must(t, l.deliver(t.Context(), pid, 0, Usage{User: used}, func() {}, 0))
		if _, booked := l.uncounted(pid); booked != (used == time.Minute) {
			t.Errorf("a command that used %v: booked is %v", used, booked)
		}
	}
}
