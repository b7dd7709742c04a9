package cfstest

import (
	"cmp"
	"context"
	"fmt"
	"net"
	netrpc "net/rpc"
	"os"
	"os/exec"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/client"
	"ssi/internal/api"
	"ssi/internal/sys"
)

// Server stands for the server where a node is asked for. Clients count from 1.
const Server = 0

// PatienceEnv names a variable with another default of Options.Patience, such as 10s: for who looks for a hang.
const PatienceEnv = "SSI_TEST_CFS_PATIENCE"

// patience bounds every wait; nothing takes nearly as long on a busy computer.
const patience = 2 * time.Minute

// Options describe a cluster. The zero value is two clients of a tmpfs.
type Options struct {
	Nodes  int      // clients; 0 is 2
	FS     string   // of the export: tmpfs (or ""), or ext4, xfs or btrfs on a loop device
	Size   int64    // of the export in bytes, taken from memory as it is used; 0 is 1 GiB
	Format []string // more arguments of mkfs; for tmpfs, more options of the mount
	Twin   bool     // Cluster.Twin is made
	TLS    bool
	Direct bool // no relay, for measurements: Cut and Silence do nothing
	Local  bool // no daemons: the nodes are bind mounts of the export, to test a test

	Delay       time.Duration // of the network, in each direction
	Journal     int           // client.Config
	TwinSize    uint64        // the same
	IdleTime    time.Duration // the same; a test that makes changes during a Silence needs a long one
	HookSync    bool          // the same, for node 2, which must Leave before the test ends
	Beside      bool          // node 1 is on the server's machine, and may read its disk
	RevokeTime  time.Duration // server.Config; 0 is Patience twice, so that no eviction hides a deadlock
	Grace       time.Duration // the same
	Checkpoints time.Duration // of server.Config
	Patience    time.Duration // so long after Start or Alive the cluster hangs; 0 is two minutes
}

// Cluster is a server and its clients. Any goroutine may call the methods, but those that return no error may end
// the test.
type Cluster struct {
	Export string // the directory that the server serves; nothing in it may be open at a PowerCut
	Twin   string // an empty local file system, made as the export is

	t      testing.TB
	spec   spec
	parent *netrpc.Client
	alive  atomic.Int64 // the second of the last Alive
}

// Start starts a cluster, which ends with the test. It skips the test if this computer cannot run it.
func Start(t testing.TB, o Options) *Cluster {
	t.Helper()
	asked, _ := time.ParseDuration(os.Getenv(PatienceEnv))
	o.Patience = cmp.Or(o.Patience, asked, patience)
	o.RevokeTime, o.Grace = cmp.Or(o.RevokeTime, 2*o.Patience), cmp.Or(o.Grace, 2*o.Patience)
	o.Nodes, o.FS, o.Size = cmp.Or(o.Nodes, 2), cmp.Or(o.FS, "tmpfs"), cmp.Or(o.Size, 1<<30)
	need(t, o)
	s := spec{Options: o, Node: parentNode}
	var err error
	if o.TLS {
		s.Cert, s.Key, err = certificate()
		must(t, err)
	}
	s.Base, err = os.MkdirTemp("", "cfs")
	must(t, err)
	c := &Cluster{Export: s.export(), Twin: s.twin(), t: t, spec: s}
	c.startParent()
	steps := []Step{{Act: format}}
	for node := Server; node <= o.Nodes && !o.Local; node++ {
		steps = append(steps, Run(node))
	}
	c.Do(steps...)
	return c
}

func must(t testing.TB, err error) {
	if err != nil {
		t.Helper()
		t.Fatal(err)
	}
}

// need skips the test if something is missing.
func need(t testing.TB, o Options) {
	t.Helper()
	if !private() {
		t.Skip("skipped: no private mount namespace: it needs root, and cfstest.Main as TestMain")
	}
	var u unix.Utsname
	var major, minor int
	must(t, unix.Uname(&u))
	_, _ = fmt.Sscanf(unix.ByteSliceToString(u.Release[:]), "%d.%d", &major, &minor)
	if major < 6 || major == 6 && minor < 9 {
		t.Skipf("skipped: the client needs Linux 6.9, this is %d.%d", major, minor)
	}
	devices := []string{"/dev/fuse"}
	if o.FS != "tmpfs" {
		if _, err := exec.LookPath("mkfs." + o.FS); err != nil {
			t.Skipf("skipped: mkfs.%s is not installed", o.FS)
		}
		fd, err := unix.Fsopen(o.FS, unix.FSOPEN_CLOEXEC)
		if err != nil {
			t.Skipf("skipped: the kernel has no %s: %v", o.FS, err)
		}
		_ = unix.Close(fd)
		devices = append(devices, loopControl)
	}
	for _, device := range devices {
		fd, err := unix.Open(device, unix.O_RDWR|unix.O_CLOEXEC, 0)
		if err != nil {
			t.Skipf("skipped: %s: %v", device, err)
		}
		_ = unix.Close(fd)
	}
}

func (c *Cluster) startParent() {
	t := c.t
	t.Helper()
	cmd, err := c.spec.command()
	must(t, err)
	ours, theirs, err := sys.SocketPair(unix.SOCK_STREAM, "parent")
	must(t, err)
	cmd.Stdin, cmd.Stderr = theirs, os.Stderr
	// The signal comes when the thread ends, also if another thread of a killed test sticks in a mount. What is
	// sent to the group of the test must not reach the parent: it has to clean up.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM, Setpgid: true}
	ended := make(chan error, 1)
	go func() {
		ended <- sys.OnThread(func() error {
			err := cmd.Start()
			_ = theirs.Close()
			if err != nil {
				return err
			}
			return cmd.Wait()
		})
	}()
	c.parent = netrpc.NewClient(ours)
	t.Cleanup(func() {
		var logs string
		if t.Failed() && c.parent.Call("Parent.Logs", none{}, &logs) == nil && logs != "" {
			t.Log(logs)
		}
		_ = c.parent.Close()
		if err := <-ended; err != nil {
			t.Errorf("the cluster has failed, as its parent says on standard error: %v", err)
		}
	})
}

// Nodes is the number of clients.
func (c *Cluster) Nodes() int { return c.spec.Nodes }

// Dir is where a client has the file system mounted.
func (c *Cluster) Dir(node int) string { return c.spec.dir(node) }

// Alive says that the test gets on. It costs next to nothing.
func (c *Cluster) Alive() {
	if now := time.Now().Unix(); c.alive.Swap(now) != now {
		_ = c.parent.Call("Parent.Alive", none{}, &none{}) // a parent that has failed is reported at the end
	}
}

// Try carries out steps, one after the other, whatever becomes of the calling process meanwhile.
func (c *Cluster) Try(steps ...Step) error { return c.parent.Call("Parent.Do", steps, &none{}) }

// Do is Try that must succeed.
func (c *Cluster) Do(steps ...Step) {
	c.t.Helper()
	must(c.t, c.Try(steps...))
}

// Command is a script of sh(1) that runs in a directory and is killed at the end of the test.
func (c *Cluster) Command(dir, script string, args ...string) *exec.Cmd {
	return exec.CommandContext(c.t.Context(), "sh",
		append([]string{"-c", `cd "$0" || exit; ` + script, dir}, args...)...)
}

// PID is that of a daemon that runs.
func (c *Cluster) PID(node int) (pid int) {
	c.t.Helper()
	must(c.t, c.parent.Call("Parent.PID", node, &pid))
	return pid
}

// Log is what the daemons of a node have logged.
func (c *Cluster) Log(node int) string {
	text, _ := os.ReadFile(c.spec.log(node)) // none has run
	return string(text)
}

// Status is that of a client.
func (c *Cluster) Status(node int) (s client.Status) {
	c.t.Helper()
	must(c.t, c.spec.ask(node, "Status", none{}, &s))
	return s
}

// DiskLoss returns the latest loss on the server's disk.
func (c *Cluster) DiskLoss() (loss api.CFSLoss) {
	c.t.Helper()
	must(c.t, c.spec.ask(Server, "DiskLoss", none{}, &loss))
	return loss
}

// Syncfs does a client's part of syncfs(2).
func (c *Cluster) Syncfs(node int) error { return c.spec.ask(node, "Syncfs", none{}, &none{}) }

// Warning returns the problem that a client reports to `ssi status`, or "".
func (c *Cluster) Warning(node int) (problem string) {
	c.t.Helper()
	must(c.t, c.spec.ask(node, "Warning", none{}, &problem))
	return problem
}

// ServerStatus is what the server tells a client.
func (c *Cluster) ServerStatus(node int) (s api.CFSServer) {
	c.t.Helper()
	must(c.t, c.spec.ask(node, "ServerStatus", none{}, &s))
	return s
}

// Who has a client ask for the users of a file; path is from the root of the export.
func (c *Cluster) Who(node int, path string) (users []api.CFSUser, err error) {
	err = c.spec.ask(node, "Who", path, &users)
	return users, err
}

// Dial connects to the server as a node that has no daemon, for a test that speaks the protocol itself.
func (c *Cluster) Dial(ctx context.Context, node int) (net.Conn, error) {
	return c.spec.dial(ctx, c.parent, node)
}
