package pid1

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/init/boot"
	"ssi/internal/config"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/testkit"
	"ssi/vproc/window"
)

// cgroupOf is the name of the cgroup of a test: two processes of `make test` run tests of this package.
func cgroupOf(dir string) string {
	return "ssi-init-test-" + filepath.Base(filepath.Dir(dir)) + "-" + filepath.Base(dir)
}

// The test binary is PID 1 of a PID namespace, its node and its spawn role, too.
func TestMain(m *testing.M) {
	if ByKernel(os.Args, func(name string) bool { return name == "init" || name == "bare" }) {
		os.Exit(Run(machineOptions()))
	}
	if len(os.Args) > 1 {
		log := slog.New(slog.NewTextHandler(os.Stderr, nil))
		switch os.Args[1] {
		case "init":
			if os.Getpid() == 1 {
				_ = unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
				_ = unix.Mount("proc", "/proc", "proc", 0, "")
			}
			o := Options{RunDir: os.Getenv("TEST_DIR"), Cgroup: cgroupOf(os.Getenv("TEST_DIR")), Log: log, CFS: []string{"cfs"}}
			if os.Getenv("TEST_BOOT") != "" {
				o.Boot, o.testBoot = []string{"boot"}, true
			}
			os.Exit(Run(o))
		case "bare":
			os.Exit(Run(Options{Log: log}))
		case "boot":
			if os.Getenv("TEST_BOOT") != "" {
				os.Exit(testBoot(log, os.Args[2:]))
			}
			os.Exit(machineBoot(os.Args[2:]))
		case "kexec":
			text, _ := os.ReadFile("/proc/cmdline")
			if err := boot.LoadKernel("/boot/vmlinuz", "/boot/initrd", strings.TrimSpace(string(text))+" again"); err != nil {
				log.Error("kexec", "err", err)
				os.Exit(1)
			}
			os.Exit(0)
		case "initctl":
			os.Exit(boot.RunInitctl(boot.RoleLog("initctl", slog.LevelInfo), config.ButtonPowerOff))
		case "getty":
			os.Exit(boot.RunGetty(boot.RoleLog("getty", slog.LevelInfo), boot.Space{}, os.Args[2:]))
		case "node":
			os.Exit(testNode(log))
		case "cfs":
			os.Exit(testCFS())
		case "spawn": // a child of PID 1 that creates nothing
			for {
				_ = unix.Pause() // select{} would be a deadlock to the runtime
			}
		}
	}
	os.Exit(m.Run())
}

// testNode writes what it sees to files in TEST_DIR and obeys lines sent to its
// listener.
func testNode(log *slog.Logger) int {
	dir := os.Getenv("TEST_DIR")
	k, err := keeper.Open(log, func(e proc.Exit) {
		appendLine(dir, "exits", fmt.Sprintf("%d %d", e.PID, e.Status))
	})
	if err != nil {
		log.Error("node", "err", err)
		return 1
	}
	l, err := k.Listen("main", "unix", filepath.Join(dir, "sock"))
	if err != nil {
		log.Error("node", "err", err)
		return 1
	}
	appendLine(dir, "starts", strconv.Itoa(os.Getpid()))
	for {
		c, err := l.Accept()
		if err != nil {
			return 1
		}
		b := make([]byte, 100)
		n, _ := c.Read(b)
		verb, arg, _ := strings.Cut(string(b[:n]), " ")
		answer := "ok"
		switch verb {
		case "crash":
			panic("a crash")
		case "halt":
			err = k.Shutdown(keeper.Halt)
		case "respawn":
			err = k.RestartSpawn()
		case "cfs":
			err = k.StartCFS()
		case "put":
			var f *os.File
			if f, err = os.CreateTemp(dir, "kept"); err == nil {
				_, _ = f.WriteString(arg)
				err = k.Put(arg, f)
				_ = f.Close()
			}
		case "take":
			var f *os.File
			if f, err = k.Take(arg); err == nil {
				m, _ := f.ReadAt(b, 0)
				answer = string(b[:m])
				_ = f.Close()
			}
		case "drop":
			err = k.Drop(arg)
		case "orphan": // a process whose parent ends at once: PID 1 gets it
			err = exec.Command("sh", "-c", "sh -c 'sleep 0.05; exit 7' &").Run()
		case "window": // the next PIDs are of a node
			err = errors.Join(os.WriteFile("/proc/sys/kernel/pid_max", []byte("4194304"), 0), // of this namespace; see vproc/window
				window.SetLast(70000))
		case "late": // one that needs the role spawn when it is told to end
			err = exec.Command("sh", "-c", `setsid sh -c 'trap "sleep 0.3; look" TERM; look() { for p in /proc/[0-9]*; do
				case "$(tr "\\0" " " <$p/cmdline)" in "ssi spawn "|"ssi node ") echo served >>$TEST_DIR/served;; esac; done; exit; }
				echo >$TEST_DIR/ready; while :; do sleep 0.1; done' >/dev/null 2>&1 &`).Run()
		case "double": // a child that gets away from the group
			err = exec.Command("sh", "-c", "setsid sleep 1000 &").Run()
		}
		if err != nil {
			answer = "error " + err.Error()
			if os.IsNotExist(err) {
				answer = "none"
			}
		}
		_, _ = c.Write([]byte(answer))
		_ = c.Close()
	}
}

func appendLine(dir, file, line string) {
	f, err := os.OpenFile(filepath.Join(dir, file), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err == nil {
		_, _ = fmt.Fprintln(f, line)
		_ = f.Close()
	}
}

type box struct {
	t   *testing.T
	dir string
	cmd *exec.Cmd
}

// start starts the role init; namespace tells whether as process 1.
func start(t *testing.T, namespace bool) *box {
	t.Helper()
	return startWith(t, namespace, func(*box) {})
}

// startWith starts it after prepare.
func startWith(t *testing.T, namespace bool, prepare func(*box)) *box {
	t.Helper()
	return startIn(t, t.TempDir(), namespace, prepare)
}

// command is the role init in the place of x.
func (x *box) command(namespace bool) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe", "init")
	cmd.Env = append(os.Environ(), "TEST_DIR="+x.dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if namespace {
		cmd.SysProcAttr.Cloneflags = syscall.CLONE_NEWPID | syscall.CLONE_NEWNS
	}
	return cmd
}

// startIn starts it in a directory, where an earlier one may have been.
func startIn(t *testing.T, dir string, namespace bool, prepare func(*box)) *box {
	t.Helper()
	testkit.NeedRoot(t, "it makes PID namespaces")
	x := &box{t: t, dir: dir}
	x.cmd = x.command(namespace)
	logFile, err := os.OpenFile(filepath.Join(x.dir, "log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	testkit.Must(t, err)
	defer logFile.Close()
	x.cmd.Stdout, x.cmd.Stderr = logFile, logFile
	lives := len(x.lines("starts"))
	prepare(x)
	testkit.Must(t, x.cmd.Start())
	t.Cleanup(func() {
		_ = x.cmd.Process.Kill()
		_ = x.cmd.Wait()
		if root, err := cgroupRoot(); err == nil {
			cgroup(filepath.Join(root, cgroupOf(x.dir), "rexec")).remove()
		}
		if t.Failed() {
			t.Logf("log:\n%s", x.read("log"))
		}
	})
	testkit.Eventually(x.t, "node runs", func() bool { return len(x.lines("starts")) == lives+1 })
	return x
}

func (x *box) read(file string) string {
	b, _ := os.ReadFile(filepath.Join(x.dir, file))
	return string(b)
}

func (x *box) lines(file string) []string { return strings.Fields(x.read(file)) }

// ask sends one line to the node role.
func (x *box) ask(line string) string {
	x.t.Helper()
	c, err := net.Dial("unix", filepath.Join(x.dir, "sock"))
	testkit.Must(x.t, err)
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(testkit.Patience))
	_, _ = c.Write([]byte(line))
	b := make([]byte, 200)
	n, _ := c.Read(b)
	return string(b[:n])
}

func (x *box) want(line, answer string) {
	x.t.Helper()
	if got := x.ask(line); got != answer {
		x.t.Errorf("%s: %q, want %q", line, got, answer)
	}
}

// A role that is started anew has no PID that others would see.
func TestRolesStayOutOfTheWindow(t *testing.T) {
	x := start(t, true)
	x.want("window", "ok")
	x.want("orphan", "ok")
	for range 2 {
		x.ask("crash")
		x.want("take nothing", "none")
	}
	for i, line := range x.lines("starts") {
		if pid, err := strconv.Atoi(line); err != nil || pid <= 1 || id.PID(pid).Home() != 0 {
			t.Errorf("life %d has the PID %s: %v", i+1, line, err)
		}
	}
	if n := len(x.lines("starts")); n != 3 {
		t.Errorf("%d lives", n)
	}
}

func TestNodeRestartsAndFilesStay(t *testing.T) {
	x := start(t, true)
	x.want("take nothing", "none")
	x.want("put one", "ok")
	for i := range 3 {
		x.ask("crash")
		// The listener is kept: the question waits for the next life.
		x.want("take one", "one")
		if n := len(x.lines("starts")); n != i+2 {
			t.Errorf("%d starts", n)
		}
	}
	x.want("drop one", "ok")
	x.want("take one", "none")
	for i := range keeper.MaxFiles - 1 { // one is the listener
		x.want(fmt.Sprintf("put f%d", i), "ok")
	}
	if got := x.ask("put more"); !strings.Contains(got, "descriptor store of PID 1 is full") {
		t.Errorf("one too many: %q", got)
	}
	x.want("put f3", "ok") // instead of the one kept
}

func TestExitsAreReported(t *testing.T) {
	x := start(t, true)
	x.want("orphan", "ok")
	testkit.Eventually(x.t, "the exit of an orphan is reported", func() bool {
		return strings.Contains(x.read("exits"), " "+strconv.Itoa(7<<8)+"\n")
	})
}

func TestSpawnRestarts(t *testing.T) {
	x := start(t, true)
	for range 2 {
		x.want("respawn", "ok")
	}
	testkit.Eventually(x.t, "the restart is logged", func() bool { return strings.Contains(x.read("log"), "as requested\" op=spawn") })
}

func TestMemory(t *testing.T) {
	if testkit.Race {
		t.Skip("the race detector multiplies the memory of a process")
	}
	x := start(t, true)
	for range 20 {
		x.want("orphan", "ok")
	}
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", x.cmd.Process.Pid))
	testkit.Must(t, err)
	_, rest, _ := strings.Cut(string(b), "VmRSS:")
	kib, err := strconv.Atoi(strings.Fields(rest)[0])
	if err != nil || kib > 12<<10 {
		t.Errorf("PID 1 holds %d KiB, at most 12 MiB (%v)", kib, err)
	}
	t.Logf("PID 1 holds %d KiB", kib)
}

// What ends is served until it has ended: the roles go after it.
func TestUsersEndFirst(t *testing.T) {
	x := start(t, true)
	x.want("late", "ok")
	testkit.Eventually(x.t, "it waits for the end", func() bool { return x.read("ready") != "" })
	x.ask("halt")
	_ = x.cmd.Wait()
	if got := x.read("served"); strings.Count(got, "served") != 2 {
		t.Errorf("the roles spawn and node ended before a process that needed them: %q", got)
	}
}

func TestEnds(t *testing.T) {
	for _, c := range []struct {
		name      string
		namespace bool
		end       func(x *box)
		status    func(ws syscall.WaitStatus) bool
	}{
		// reboot(2) ends a PID namespace: init dies by SIGINT, for a reboot by SIGHUP.
		{"by the node", true, func(x *box) { x.ask("halt") }, func(ws syscall.WaitStatus) bool { return ws.Signal() == syscall.SIGINT }},
		{"SIGTERM", true, func(x *box) { _ = x.cmd.Process.Signal(unix.SIGTERM) }, func(ws syscall.WaitStatus) bool { return ws.Signal() == syscall.SIGINT }},
		{"reboot", true, func(x *box) { _ = x.cmd.Process.Signal(keeper.Reboot.Signal()) }, func(ws syscall.WaitStatus) bool { return ws.Signal() == syscall.SIGHUP }},
		{"not process 1", false, func(x *box) { _ = x.cmd.Process.Signal(unix.SIGTERM) }, func(ws syscall.WaitStatus) bool { return ws.Exited() && ws.ExitStatus() == 0 }},
	} {
		t.Run(c.name, func(t *testing.T) {
			x := start(t, c.namespace)
			if c.namespace {
				x.want("double", "ok")
			}
			began := time.Now()
			c.end(x)
			timer := time.AfterFunc(25*time.Second, func() { _ = x.cmd.Process.Kill() })
			defer timer.Stop()
			_ = x.cmd.Wait()
			ws := x.cmd.ProcessState.Sys().(syscall.WaitStatus)
			if !c.status(ws) {
				t.Errorf("%v after %s", x.cmd.ProcessState, time.Since(began))
			}
			for _, pid := range x.lines("starts") {
				if c.namespace {
					break
				}
				n, _ := strconv.Atoi(pid)
				if err := syscall.Kill(n, 0); err == nil {
					t.Errorf("node role %d lives", n)
				}
			}
		})
	}
}

// What supervises a machine's services kills one that it believes to hang. Nothing is left
// then that holds the port of the next one.
func TestKilledService(t *testing.T) {
	x := start(t, false)
	_ = x.cmd.Process.Kill()
	_ = x.cmd.Wait()
	testkit.Eventually(x.t, "nobody has the socket", func() bool {
		c, err := net.Dial("unix", filepath.Join(x.dir, "sock"))
		if err == nil {
			_ = c.Close()
		}
		return errors.Is(err, unix.ECONNREFUSED)
	})
}

func TestRing(t *testing.T) {
	r := &ring{more: make(chan struct{}, 1)}
	const over = 10
	for i := range keeper.MaxExits + over {
		r.add(proc.Exit{PID: int32(i)})
	}
	got, dropped, _ := r.take()
	if len(got) != keeper.MaxExits || dropped != over || got[0].PID != over || got[len(got)-1].PID != keeper.MaxExits+over-1 {
		t.Errorf("%d exits from %d to %d, %d dropped", len(got), got[0].PID, got[len(got)-1].PID, dropped)
	}
	r.add(proc.Exit{PID: 1})
	if got, dropped, _ = r.take(); len(got) != 1 || dropped != 0 {
		t.Errorf("then %d exits, %d dropped", len(got), dropped)
	}
}

func TestBackOff(t *testing.T) {
	now := time.Now()
	r := &role{}
	const failed, meant = unix.WaitStatus(1 << 8), unix.WaitStatus(0)
	var got []time.Duration
	for range 9 {
		r.started = now
		now = now.Add(time.Second)
		r.exited(failed, now)
		got = append(got, r.delay)
	}
	want := []int64{100, 200, 400, 800, 1600, 3200, 6400, 10000, 10000}
	for i := range want {
		if got[i].Milliseconds() != want[i] {
			t.Fatalf("%v", got)
		}
	}
	r.started = now
	for range 3 { // the daemon of a node whose link flaps
		if r.exited(meant, now.Add(time.Second)); r.delay != firstDelay {
			t.Errorf("after an end that was meant: %s", r.delay)
		}
	}
	r.exited(failed, now)
	if r.exited(failed, now.Add(healthy)); r.delay != firstDelay {
		t.Errorf("after a healthy life: %s", r.delay)
	}
}

func TestPanicsAreSurvived(t *testing.T) {
	d := newInitd(Options{Log: slog.New(slog.DiscardHandler)})
	n := 0
	for range 2 {
		d.safely("test", func() { n++; panic("a test") })
	}
	if n != 2 {
		t.Errorf("%d steps", n)
	}
}

func TestMountBasics(t *testing.T) {
	if is, err := mounted("/proc"); !is || err != nil {
		t.Errorf("/proc: %v, %v", is, err)
	}
	dir := filepath.Join(t.TempDir(), "new")
	if is, err := mounted(dir); is || err != nil {
		t.Errorf("a new directory: %v, %v", is, err)
	}
	if _, err := os.Stat(dir); err != nil {
		t.Error("the directory was not made")
	}
	done, err := mountBasics([]basic{{dir: dir, kind: "no-such-file-system"}, {dir: "/proc", kind: "proc"}})
	if err == nil || len(done) != 0 || !strings.Contains(err.Error(), dir) {
		t.Errorf("%v, %v", done, err)
	}
}

// A node's users get half of its PID window.
func TestTaskLimit(t *testing.T) {
	dir := t.TempDir()
	testkit.WriteFile(t, dir+"/ssi/pids.max", "", 0o644)
	testkit.WriteFile(t, dir+"/cgroup.subtree_control", "", 0o644)
	testkit.Must(t, cgroup(filepath.Join(dir, "ssi", "rexec")).limit())
	for name, want := range map[string]string{"ssi/pids.max": "16384", "cgroup.subtree_control": "+pids"} {
		if b, err := os.ReadFile(filepath.Join(dir, name)); err != nil || string(b) != want {
			t.Errorf("%s: %q, %v", name, b, err)
		}
	}
	if err := cgroup(filepath.Join(dir, "none", "rexec")).limit(); err == nil {
		t.Error("without a controller it says nothing")
	}
}
