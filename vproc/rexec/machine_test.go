package rexec_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	pid1 "ssi/init"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/testkit"
	"ssi/vproc/rexec"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/spawn"
)

// The test binary also acts as PID 1 of a PID namespace, as its daemons, and as onnode. Machines communicate over Unix
// sockets instead of ICS.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 {
		log := slog.New(slog.NewTextHandler(os.Stderr, nil))
		switch os.Args[1] {
		case "machine":
			os.Exit(machineMain(log))
		case "node":
			os.Exit(nodeMain(log))
		case "spawn":
			os.Exit(spawn.Run(log, nil))
		case "rexecd":
			os.Exit(rexecdMain(log))
		case "session":
			os.Exit(spawn.RunSession(os.Args[2:]))
		case rexec.LingerRole:
			os.Exit(rexec.RunLinger(os.Args[2:]))
		case "onnode":
			onnodeMain()
		}
	}
	status := m.Run()
	_ = os.Remove(selfPath())
	os.Exit(status)
}

func selfPath() string {
	return filepath.Join(os.TempDir(), fmt.Sprintf("ssi-rexec-test-%d", os.Getpid()))
}

func onnodeMain() {
	n, err := id.ParseNode(os.Args[2])
	if err != nil {
		fmt.Fprintln(os.Stderr, "onnode:", err)
		os.Exit(255)
	}
	st, err := rexec.Run(context.Background(), rexec.Options{
		Node: n, Argv: os.Args[3:], Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr,
	})
	if err != nil {
		fmt.Fprintln(os.Stderr, "onnode:", err)
	}
	if st.Signal == 0 && testing.CoverMode() != "" {
		unix.Exit(st.Number()) // os.Exit would complain on standard error if it cannot save coverage data
	}
	st.Exit()
}

func machineMain(log *slog.Logger) int {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		log.Error("private mounts", "err", err)
		return 1
	}
	if err := unix.Mount("proc", "/proc", "proc", 0, ""); err != nil {
		log.Error("proc", "err", err)
		return 1
	}
	return pid1.Run(pid1.Options{Rexecd: []string{"rexecd"}, RunDir: os.Getenv("TEST_DIR"), Cgroup: os.Getenv("TEST_CGROUP"), Log: log})
}

// fakePeers opens streams to the sockets of other machines.
type fakePeers struct {
	base string
	self id.Node

	mu    sync.Mutex
	down  bool // the network is down
	conns []*route
	mute  atomic.Bool // all connections drop their data, even new ones

	delayed atomic.Pointer[[]byte] // the last request that has not arrived
}

// route is a connection that can drop data silently.
type route struct {
	net.Conn
	by   *fakePeers
	dead atomic.Bool
}

func (r *route) Write(b []byte) (int, error) {
	if r.dead.Load() || r.by.mute.Load() {
		if b[0] == 0 { // unlike a frame, a request has no kind
			r.by.delayed.Store(new(bytes.Clone(b)))
		}
		return len(b), nil
	}
	return r.Conn.Write(b)
}

// silence makes all existing connections drop their data.
func (p *fakePeers) silence() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		c.dead.Store(true)
	}
}

// deliver sends the delayed request to node 2, and fails unless that node says that the command is gone.
func (p *fakePeers) deliver(ctx context.Context, _ *api.Call) error {
	conn, err := p.OpenBulk(ctx, 2, rexec.Streams, nil)
	if err != nil {
		return err
	}
	defer conn.Close()
	if _, err := conn.Write(*p.delayed.Load()); err != nil {
		return err
	}
	in := protocol.FrameReader{R: conn}
	_, data, err := in.Next()
	if err == nil && !bytes.Contains(data, []byte("no longer exists")) {
		// The request has taken over the link of a command that was still ending, and would keep it alive.
		_, _ = conn.Write(protocol.Frame(protocol.KindCallerClosed))
		return fmt.Errorf("the delayed request was not refused: %q", data)
	}
	return err
}

// cut takes the network down, or up again.
func (p *fakePeers) cut(down bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.down = down
	for _, c := range p.conns {
		_ = c.Close()
	}
	p.conns = nil
}

func (p *fakePeers) OpenBulk(ctx context.Context, node id.Node, kind string, header []byte) (net.Conn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.down {
		return nil, errno.New(errno.Unavailable, "", node, "cannot be reached")
	}
	var d net.Dialer
	conn, err := d.DialContext(ctx, "unix", filepath.Join(p.base, "node"+node.String(), "ics.sock"))
	if err != nil {
		return nil, errno.New(errno.Unavailable, "", node, "cannot be reached: %w", err)
	}
	c := &route{Conn: conn, by: p}
	b := binary.BigEndian.AppendUint32([]byte{byte(p.self)}, uint32(len(header)))
	p.conns = append(p.conns, c)
	_, err = c.Write(append(append(b, byte(len(kind))), append([]byte(kind), header...)...))
	return c, err
}

func rexecdMain(log *slog.Logger) int {
	dir := os.Getenv("TEST_DIR")
	self, _ := strconv.Atoi(os.Getenv("TEST_NODE"))
	keep, err := keeper.Open(log, nil)
	if err != nil {
		log.Error("rexecd", "err", err)
		return 1
	}
	client := spawn.NewClient(filepath.Join(dir, keeper.SpawnSocket))
	d, err := rexec.NewDaemon(rexec.DaemonConfig{
		Node: id.Node(self), Spawn: client, Guests: spawn.NewGuests(client, os.Getenv(keeper.CgroupEnv)), RunDir: dir, Log: log,
	})
	if err == nil {
		err = d.Serve(context.Background(), keep)
	}
	log.Error("rexecd", "err", err)
	return 1
}

func nodeMain(log *slog.Logger) int {
	dir := os.Getenv("TEST_DIR")
	self, _ := strconv.Atoi(os.Getenv("TEST_NODE"))
	var server *rexec.Server
	ready := make(chan struct{})
	cgroup := os.Getenv(keeper.CgroupEnv)
	var dropExits atomic.Bool
	k, err := keeper.Open(log, func(e proc.Exit) {
		if <-ready; !dropExits.Load() {
			server.Exited(e)
		}
	})
	if err != nil {
		log.Error("node", "err", err)
		return 1
	}
	peers := &fakePeers{base: filepath.Dir(dir), self: id.Node(self)}
	var left2 atomic.Bool
	server, err = rexec.NewServer(rexec.Config{
		Node: id.Node(self), Peers: peers, RunDir: dir,
		Guests: spawn.NewGuests(nil, cgroup), RestartSpawn: k.RestartSpawn, Log: log,
		Alive: func(n id.Node) bool { return n != 2 || !left2.Load() },
	})
	if err != nil {
		log.Error("node", "err", err)
		return 1
	}
	close(ready)
	ics, err := k.Listen("ics", "unix", filepath.Join(dir, "ics.sock"))
	if err != nil {
		log.Error("node", "err", err)
		return 1
	}
	go func() {
		for {
			c, err := ics.Accept()
			if err != nil {
				return
			}
			go func() {
				var h [6]byte
				if _, err := io.ReadFull(c, h[:]); err != nil {
					return
				}
				rest := make([]byte, int(binary.BigEndian.Uint32(h[1:]))+int(h[5]))
				if _, err := io.ReadFull(c, rest); err != nil {
					return
				}
				kind, header := string(rest[:h[5]]), rest[h[5]:]
				switch kind {
				case rexec.Streams:
					server.HandleStreams(context.Background(), id.Node(h[0]), c)
				case rexec.Callers:
					server.HandleCallers(header, c)
				default:
					server.HandleBulk(context.Background(), id.Node(h[0]), header, c)
				}
			}()
		}
	}()
	a := api.NewServer(log)
	a.Handle(api.ExecRun, api.With(server.HandleAPI))
	a.Handle(api.ExecResume, api.With(server.HandleResume))
	a.Handle("test.cut", func(context.Context, *api.Call) error { peers.cut(true); return nil })
	a.Handle("test.silence", func(context.Context, *api.Call) error { peers.silence(); return nil })
	a.Handle("test.mute", func(context.Context, *api.Call) error { peers.mute.Store(true); return nil })
	a.Handle("test.delayed", func(context.Context, *api.Call) error {
		if peers.delayed.Load() == nil {
			return errno.New(errno.NotFound, "", 0, "no request is delayed")
		}
		return nil
	})
	a.Handle("test.deliver", peers.deliver)
	a.Handle("test.dropExits", func(context.Context, *api.Call) error { dropExits.Store(true); return nil })
	a.Handle("test.heal", func(context.Context, *api.Call) error { peers.cut(false); return nil })
	a.Handle("test.fence", func(context.Context, *api.Call) error { server.Fence("a test"); return nil })
	a.Handle("test.unfence", func(context.Context, *api.Call) error { server.Unfence(); return nil })
	a.Handle("test.down2", func(context.Context, *api.Call) error {
		left2.Store(true)
		server.PeerDown(2, "a test")
		return nil
	})
	a.Handle("test.halt", func(context.Context, *api.Call) error { return k.Shutdown(keeper.Halt) })
	l, err := k.Listen("api", "unix", filepath.Join(dir, "ssi.sock"))
	if err != nil {
		log.Error("node", "err", err)
		return 1
	}
	_ = os.Chmod(filepath.Join(dir, "ssi.sock"), 0o666)
	if err := a.Serve(l.(*net.UnixListener)); err != nil {
		log.Error("node", "err", err)
	}
	return 1
}

// machine is a PID namespace with PID 1, spawn and node.
type machine struct {
	t   testing.TB
	dir string
	cmd *exec.Cmd
	log *bytes.Buffer
}

// self is a copy of the test binary that every user may run.
func self(t testing.TB) string {
	t.Helper()
	path := selfPath()
	if _, err := os.Stat(path); err == nil {
		return path
	}
	exe, err := os.Executable()
	testkit.Must(t, err)
	testkit.Must(t, exec.Command("cp", exe, path).Run())
	testkit.Must(t, os.Chmod(path, 0o755))
	return path
}

func boot(t testing.TB, base string, node int) *machine {
	t.Helper()
	testkit.NeedRoot(t, "it makes PID namespaces")
	dir := filepath.Join(base, "node"+strconv.Itoa(node))
	testkit.Must(t, os.MkdirAll(dir, 0o755))
	group := "ssi-test-" + rand.Text() // cgroups are global, so a PID would not be unique
	m := &machine{t: t, dir: dir, log: &bytes.Buffer{}}
	m.cmd = exec.Command(self(t), "machine")
	m.cmd.Env = append(os.Environ(), "TEST_DIR="+dir, "TEST_NODE="+strconv.Itoa(node), "TEST_CGROUP="+group)
	m.cmd.Stdout, m.cmd.Stderr = os.Stderr, os.Stderr
	m.cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	if !testing.Verbose() {
		f, err := os.Create(filepath.Join(dir, "log"))
		testkit.Must(t, err)
		defer f.Close()
		m.cmd.Stdout, m.cmd.Stderr = f, f
	}
	testkit.Must(t, m.cmd.Start())
	t.Cleanup(func() {
		_ = m.cmd.Process.Kill()
		_ = m.cmd.Wait()
		for _, root := range []string{"/sys/fs/cgroup/unified", "/sys/fs/cgroup"} {
			testkit.Eventually(t, "cgroup removed", func() bool {
				guests, _ := filepath.Glob(filepath.Join(root, group, "rexec", "guests.*"))
				for _, path := range append(guests, filepath.Join(root, group, "rexec", "local"), filepath.Join(root, group, "rexec")) {
					_ = os.Remove(path)
				}
				err := os.Remove(filepath.Join(root, group))
				return err == nil || os.IsNotExist(err)
			})
		}
		if t.Failed() && !testing.Verbose() {
			b, _ := os.ReadFile(filepath.Join(dir, "log"))
			t.Logf("log of node %d:\n%s", node, b)
		}
	})
	m.awaitReady()
	return m
}

func (m *machine) awaitReady() {
	m.t.Helper()
	testkit.Eventually(m.t, "node answers", func() bool { return m.call("test.unfence") == nil })
}

func (m *machine) socket() string { return filepath.Join(m.dir, "ssi.sock") }

func (m *machine) call(method string) error {
	c, err := net.Dial("unix", m.socket())
	if err != nil {
		return err
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(5 * time.Second))
	if _, err := fmt.Fprintf(c, `{"method":%q}`+"\x00", method); err != nil {
		return err
	}
	b := make([]byte, 4096)
	n, err := c.Read(b)
	if err == nil && bytes.Contains(b[:n], []byte(`"error"`)) {
		err = fmt.Errorf("%s", b[:n])
	}
	return err
}

// role returns the PID of one of the machine's daemons, in the test's namespace.
func (m *machine) role(name string) int {
	m.t.Helper()
	pid := 0
	testkit.Eventually(m.t, "role "+name, func() bool {
		for _, kid := range childrenOf(m.cmd.Process.Pid) {
			args, _ := os.ReadFile("/proc/" + kid + "/cmdline")
			if f := strings.Split(string(args), "\x00"); len(f) > 1 && f[0] == "ssi" && f[1] == name {
				pid, _ = strconv.Atoi(kid)
				return true
			}
		}
		return false
	})
	return pid
}

// childrenOf returns the children of all threads of a process. /proc/PID/task/TID/children covers only one thread.
func childrenOf(parent int) (kids []string) {
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		b, err := os.ReadFile("/proc/" + e.Name() + "/stat")
		if err != nil {
			continue
		}
		f := proc.StatFields(b)
		if len(f) > 1 && f[1] == strconv.Itoa(parent) {
			kids = append(kids, e.Name())
		}
	}
	return kids
}

// onnode is a command run in the machine, as if typed there.
func (m *machine) onnode(node int, argv ...string) *exec.Cmd {
	args := append([]string{"-t", strconv.Itoa(m.cmd.Process.Pid), "-m", "-p", "--", self(m.t), "onnode", strconv.Itoa(node)}, argv...)
	cmd := exec.Command("nsenter", args...)
	cmd.Env = append(os.Environ(), api.SocketEnv+"="+m.socket())
	return cmd
}

// alive reports whether a process with this command line exists.
func alive(args ...string) bool {
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		b, err := os.ReadFile("/proc/" + e.Name() + "/cmdline")
		if err == nil && string(b) == strings.Join(args, "\x00")+"\x00" {
			return true
		}
	}
	return false
}
