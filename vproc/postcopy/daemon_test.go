package postcopy

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// socketEnv makes the test binary a daemon. It holds the path of the source's socket.
const socketEnv = "SSI_TEST_PAGE_SOCKET"

// The memory of testdata/subject.py.
const subjectStart, subjectEnd = 1 << 40, 1<<40 + 32<<20

func TestMain(m *testing.M) {
	if socket := os.Getenv(socketEnv); socket != "" {
		runDaemon(socket)
		return
	}
	m.Run()
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

// runDaemon runs a Service, and answers each command on standard input with a line.
func runDaemon(socket string) {
	check(unix.Mount("tmpfs", "/run", "tmpfs", 0, "")) // in its own mount namespace
	check(os.Mkdir(keeper.RunDir, 0o700))
	s := New(Config{Log: slog.Default(),
		Dial: func(context.Context, id.Node) (net.Conn, error) { return net.Dial("unix", socket) }})
	check(s.Recover(must(keeper.New(os.NewFile(3, "keeper"), slog.New(slog.DiscardHandler), nil))))
	go func() {
		for l := must(net.FileListener(os.NewFile(4, "listener"))); ; {
			go s.Serve(2, must(l.Accept()))
		}
	}()
	var p *Pull
	for in := bufio.NewScanner(os.Stdin); in.Scan(); fmt.Println(s.InUse()) {
		var command string
		var a, b int
		switch _, _ = fmt.Sscan(in.Text(), &command, &a, &b); command {
		case "lend":
			l := must(s.Lend(Token{1}, 2, a, subjectStart))
			go func() { _ = l.Wait(); l.Close() }()
		case "pull":
			uffd, all := must(unix.PidfdGetfd(must(unix.PidfdOpen(a, 0)), b, 0)), []uint64{subjectStart, subjectEnd}
			p = must(s.Pull(Token{1}, 1, Memory{PID: a, Uffd: uffd, Areas: all, Pages: all}))
		case "resume":
			s.Resume(Token{1})
		case "runs":
			p.Runs()
		case "down":
			s.NodeDown(id.Node(a))
		case "lock":
			p.mu.Lock()
		case "receive": // the first half of Pull.read
			for m := (sys.UserfaultMessage{}); m.Event == 0; m, _ = p.record.receive(p.spaces[0]) {
				_, _ = unix.Poll([]unix.PollFd{{Fd: int32(p.spaces[0].uffd), Events: unix.POLLIN}}, -1)
			}
		case "keep-child":
			child := newSpace(os.NewFile(uintptr(p.record.message().Args[0]), "userfaultfd"))
			child.inherit(p.spaces[0])
			check(p.keep(child))
		case "store-as-e6d5524d":
			p.unstore()
			check(p.record.file.Truncate(22))
			check(p.spaces[0].box.Replace(p.record.file, p.spaces[0].file))
		}
	}
}

// A dialog is a process that answers each line.
type dialog struct {
	t     *testing.T
	cmd   *exec.Cmd
	in    io.Writer
	out   *os.File
	lines *bufio.Reader
}

func startDialog(t *testing.T, cmd *exec.Cmd) *dialog {
	d := &dialog{t: t, cmd: cmd, in: must(cmd.StdinPipe()), out: must(cmd.StdoutPipe()).(*os.File)}
	d.lines, cmd.Stderr = bufio.NewReader(d.out), os.Stderr
	testkit.Must(t, cmd.Start())
	t.Cleanup(d.kill)
	return d
}

func (d *dialog) kill() { _, _ = d.cmd.Process.Kill(), d.cmd.Wait() }

func (d *dialog) say(words ...any) { _, _ = fmt.Fprintln(d.in, words...) } // answer reports a failure

func (d *dialog) answer() string {
	d.t.Helper()
	testkit.Must(d.t, d.out.SetReadDeadline(time.Now().Add(testkit.Patience)))
	line, err := d.lines.ReadString('\n')
	testkit.Must(d.t, err)
	return strings.TrimSpace(line)
}

func (d *dialog) ask(words ...any) string {
	d.t.Helper()
	d.say(words...)
	return d.answer()
}

// A node is a daemon and the descriptor store of its PID 1.
type node struct {
	*dialog
	source   string // the socket that it pulls from
	listener *os.File
	store    map[string]*os.File
	conn     *net.UnixConn
	serving  sync.WaitGroup
}

func startNode(t *testing.T, socket, source string) *node {
	l := must(net.Listen("unix", socket)).(*net.UnixListener)
	n := &node{source: source, listener: must(l.File()), store: map[string]*os.File{}}
	t.Cleanup(func() {
		n.serving.Wait()
		_, _ = l.Close(), n.listener.Close()
		for _, f := range n.store {
			_ = f.Close()
		}
	})
	n.start(t, -1)
	return n
}

func (n *node) start(t *testing.T, requests int) {
	conn, theirs := testkit.Pair(t, unix.SOCK_SEQPACKET)
	defer func() { _ = theirs.Close() }()
	cmd := exec.Command("/proc/self/exe")
	cmd.Env, cmd.ExtraFiles = append(os.Environ(), socketEnv+"="+n.source), []*os.File{theirs, n.listener}
	cmd.SysProcAttr = &unix.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
	n.dialog, n.conn = startDialog(t, cmd), conn
	n.serving.Go(func() { n.serveStore(conn, requests) })
}

func (n *node) serveStore(conn *net.UnixConn, requests int) {
	for buf := make([]byte, keeper.MaxPacket); requests != 0; requests-- {
		size, files, err := keeper.Receive(conn, buf)
		if err != nil || size == 0 {
			return
		}
		result, rights := keeper.Done, []byte(nil)
		switch name := string(buf[1:size]); {
		case keeper.Op(buf[0]) == keeper.OpPut:
			_ = n.store[name].Close()
			n.store[name] = files[0]
		case n.store[name] == nil:
			result = keeper.NotKept
		default:
			rights = unix.UnixRights(int(n.store[name].Fd()))
		}
		_, _, _ = conn.WriteMsgUnix(keeper.Answer(result), rights, nil)
	}
}

// restart kills the daemon and starts another, without waiting for its recovery.
func (n *node) restart() { n.restartFor(-1) }

// restartFor is restart with a store that answers only so many requests, unless that is negative.
func (n *node) restartFor(requests int) {
	n.kill()
	n.serving.Wait()
	_ = n.conn.Close() // an unread request would keep the userfaultfds open
	n.start(n.t, requests)
}

func (n *node) awaitIdle() {
	n.t.Helper()
	testkit.Eventually(n.t, "the daemon has no transfer", func() bool { return n.ask("in-use") == "false" })
}
