package pid1

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// user starts a program as the spawn role does: in the cgroup, and child of a process that
// has ended. It notes its signals in the file name.
func (x *box) user(name string) {
	x.t.Helper()
	script := `echo $$ >"$1/cgroup.procs" || exit; trap "echo TERM >>$2; exit" TERM; echo ready >$2; while :; do sleep 0.1; done`
	cmd := exec.Command("sh", "-c", `setsid sh -c "$0" sh "$@" >/dev/null 2>&1 &`, script, string(x.cgroup()), filepath.Join(x.dir, name))
	if out, err := cmd.CombinedOutput(); err != nil {
		x.t.Fatalf("%v: %s", err, out)
	}
	testkit.Eventually(x.t, name+" runs", func() bool { return x.read(name) != "" })
}

// testBinary is this program to a shell.
func testBinary() string { return "/proc/" + strconv.Itoa(os.Getpid()) + "/exe" }

func (x *box) cgroup() cgroup {
	root, err := cgroupRoot()
	if err != nil {
		x.t.Skipf("skipped: %v", err)
	}
	return cgroup(filepath.Join(root, cgroupOf(x.dir), "rexec"))
}

// Where one runs a second one says so and changes nothing, also as process 1 of a namespace.
func TestSecondInit(t *testing.T) {
	x := start(t, false)
	x.want("put one", "ok")
	x.user("user")
	for _, namespace := range []bool{false, true} {
		cmd := x.command(namespace)
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != 1 || strings.Count(string(out), "\n") != 1 || !strings.Contains(string(out), "another `ssi init` runs here") {
			t.Errorf("namespace %v: %v: %s", namespace, err, out)
		}
	}
	x.want("take one", "one")
	if n := len(x.lines("starts")); n != 1 {
		t.Errorf("%d lives of the node role", n)
	}
	if got := x.read("user"); got != "ready\n" {
		t.Errorf("a program of a user was told: %q", got)
	}
	if c, err := os.Stat(filepath.Join(x.dir, "spawn.sock")); err != nil || c.Mode().Type() != os.ModeSocket {
		t.Errorf("the socket of the spawn role: %v", err)
	}
	_ = x.cmd.Process.Signal(unix.SIGTERM) // which ends the user's program, too
	testkit.Must(t, x.cmd.Wait())
}

// Users' programs get SIGTERM when the service ends, and nobody else's do.
func TestServiceEndsUsers(t *testing.T) {
	x := start(t, false)
	x.user("user")
	other := exec.Command("sleep", "1000")
	testkit.Must(t, other.Start())
	_ = x.cmd.Process.Signal(unix.SIGTERM)
	if err := x.cmd.Wait(); err != nil {
		t.Error(err)
	}
	if got := x.read("user"); got != "ready\nTERM\n" {
		t.Errorf("a program of a user was told: %q", got)
	}
	_ = other.Process.Kill()
	_ = other.Wait()
	if ws := other.ProcessState.String(); ws != "signal: killed" {
		t.Errorf("another program: %s", ws)
	}
	if _, err := os.Stat(string(x.cgroup())); err == nil || x.read(claimName) != "" {
		t.Errorf("the cgroup is left (%v), or the word that it is: %q", err, x.read(claimName))
	}
}

// What a killed init leaves keeps the next one from nothing. Users' programs, which have lost
// what served them, are ended.
func TestAfterKilledService(t *testing.T) {
	x := start(t, false)
	x.user("user")
	_ = x.cmd.Process.Kill()
	_ = x.cmd.Wait()
	y := startIn(t, x.dir, false, func(y *box) { // from a shell of the former
		y.cmd.Path, y.cmd.Args = "/bin/sh", []string{"sh", "-c", `echo $$ >"$1/cgroup.procs" && exec "$0" init`, testBinary(), string(x.cgroup())}
	})
	if got := x.read("user"); got != "ready\nTERM\n" {
		t.Errorf("a program of a user was told: %q", got)
	}
	if !strings.Contains(x.read("log"), "terminating its user processes") {
		t.Error("the log does not say it")
	}
	y.user("next") // it is not killed for the sake of the former
	_ = y.cmd.Process.Signal(unix.SIGTERM)
	_ = y.cmd.Wait()
	if got := x.read("next"); got != "ready\nTERM\n" {
		t.Errorf("the next program of a user was told: %q", got)
	}
}

// storing is systemd's store of files, as far as an init uses it.
type storing struct {
	conn  *net.UnixConn
	names []string
	files []*os.File
}

func newStoring(t *testing.T, x *box) *storing {
	t.Helper()
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: filepath.Join(x.dir, "notify"), Net: "unixgram"})
	testkit.Must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return &storing{conn: conn}
}

// take obeys the messages that have come.
func (s *storing) take(t *testing.T) {
	t.Helper()
	for {
		queued := 0
		testkit.Must(t, sys.Control(s.conn, func(fd int) error { queued = sys.Unread(fd); return nil }))
		if queued == 0 {
			return
		}
		buf := make([]byte, 1000)
		n, files, err := keeper.Receive(s.conn, buf)
		testkit.Must(t, err)
		message, name, ok := strings.Cut(string(buf[:n]), "\nFDNAME=")
		switch i := slices.Index(s.names, name); {
		case ok && message == "FDSTOREREMOVE=1" && len(files) == 0:
			if i >= 0 {
				_ = s.files[i].Close()
				s.names, s.files = slices.Delete(s.names, i, i+1), slices.Delete(s.files, i, i+1)
			}
		case ok && message == "FDSTORE=1\nFDPOLL=0" && len(files) == 1 && i < 0:
			s.names, s.files = append(s.names, name), append(s.files, files[0])
		default:
			t.Errorf("message %q with %d files", buf[:n], len(files))
		}
	}
}

// Where systemd keeps the files a killed init is to users' programs no more than a killed role.
func TestFilesOutliveService(t *testing.T) {
	var s *storing
	x := startWith(t, false, func(x *box) {
		s = newStoring(t, x)
		x.cmd.Env = append(x.cmd.Env, "NOTIFY_SOCKET="+filepath.Join(x.dir, "notify"))
	})
	x.user("user")
	x.want("put one", "ok")
	x.want("put one", "ok") // instead of the first
	x.want("put two", "ok")
	x.want("drop two", "ok")
	s.take(t)
	if want := []string{"main", "one"}; !slices.Equal(s.names, want) {
		t.Fatalf("the store has %q, want %q", s.names, want)
	}
	_ = x.cmd.Process.Kill()
	_ = x.cmd.Wait()

	c, err := net.Dial("unix", filepath.Join(x.dir, "sock")) // who asks now waits for the next one
	testkit.Must(t, err)
	defer c.Close()
	_, _ = c.Write([]byte("take one"))
	y := startIn(t, x.dir, false, func(y *box) {
		// Only the process itself can know the PID that the variable must have.
		y.cmd.Path, y.cmd.Args = "/bin/sh", []string{"sh", "-c", `LISTEN_PID=$$ exec "$0" init`, testBinary()}
		y.cmd.Env = append(y.cmd.Env, "NOTIFY_SOCKET="+filepath.Join(y.dir, "notify"), "LISTEN_FDS=2", "LISTEN_FDNAMES="+strings.Join(s.names, ":"))
		y.cmd.ExtraFiles = s.files
	})
	b := make([]byte, 100)
	_ = c.SetDeadline(time.Now().Add(testkit.Patience))
	if n, err := c.Read(b); string(b[:n]) != "one" {
		t.Errorf("take one: %q, %v", b[:n], err)
	}
	if got := y.read("user"); got != "ready\n" {
		t.Errorf("a program of a user was told: %q", got)
	}
	_ = y.cmd.Process.Signal(unix.SIGTERM)
	_ = y.cmd.Wait()
	if got := y.read("user"); got != "ready\nTERM\n" {
		t.Errorf("at an orderly end a program of a user was told: %q", got)
	}
	if s.take(t); len(s.names) > 0 {
		t.Errorf("after an orderly end the store has %q", s.names)
	}
}
