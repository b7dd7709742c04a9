package process_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/pty"
	"ssi/internal/testkit"
	"ssi/test/harness"
	"ssi/vproc/rexec/protocol"
)

// seenRequest is a request of onnode, and the state of the process when it arrived.
type seenRequest struct {
	api.ExecRequest
	Ignored string // the mask of ignored signals
	early   bool   // package time had not been initialised
}

// onnodeRun runs onnode against a server that starts no command.
type onnodeRun struct {
	args     []string
	terminal [3]bool // the streams that are the controlling terminal; without any there is none
	noNames  bool    // the server lacks api.ExecNode
	hangUp   bool    // the server does not answer the first request
	slow     bool    // the server answers when the program is initialised
}

// hangUp ends the connection of a call without a reply.
func hangUp(call *api.Call) error {
	pidfd, err := call.PeerPidfd()
	if err != nil {
		return err
	}
	defer unix.Close(pidfd)
	fds, err := proc.Numbers(fmt.Sprintf("/proc/%d/fd", call.Peer.PID))
	for _, fd := range fds {
		if own, err := unix.PidfdGetfd(pidfd, fd, 0); err == nil {
			_, _ = unix.Shutdown(own, unix.SHUT_RDWR), unix.Close(own) // the connection is its only socket
		}
	}
	return err
}

// run returns the requests and the last line of a stderr that is not the terminal.
func (r onnodeRun) run(t *testing.T, dir string) (seen []seenRequest, message string) {
	t.Helper()
	stderr := harness.CreateFile(t, filepath.Join(dir, "stderr"), "")
	trace := func() string { b, _ := os.ReadFile(stderr.Name()); return string(b) }
	path := filepath.Join(dir, "sock")
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	testkit.Must(t, err)
	defer l.Close()
	server := api.NewServer(slog.New(slog.DiscardHandler))
	server.Handle(api.ExecRun, api.With(func(_ context.Context, call *api.Call, in api.ExecRequest) error {
		status, _ := proc.File(int(call.Peer.PID), "status")
		seen = append(seen, seenRequest{in, string(proc.Field(status, "SigIgn")), !strings.Contains(trace(), "init time ")})
		if r.slow {
			testkit.Eventually(t, "the initialisation", func() bool { return strings.Contains(trace(), "init net/http ") })
		}
		if r.hangUp && len(seen) == 1 {
			return hangUp(call)
		}
		return errno.New(errno.Permission, "", 0, "refused")
	}))
	server.Handle(api.MethodClusterStatus, func(_ context.Context, call *api.Call) error {
		return call.Reply(api.ClusterStatus{Nodes: []api.NodeInfo{{Node: 12, Name: "twelve"}}})
	})
	if !r.noNames {
		server.Handle(api.ExecNode, func(_ context.Context, call *api.Call) error {
			return call.Reply(api.ExecNodeReply{Node: id.Node(12)})
		})
	}
	served := make(chan error, 1)
	go func() { served <- server.Serve(l) }()

	master, slave, err := pty.Open()
	testkit.Must(t, err)
	defer master.Close()
	defer slave.Close()
	testkit.Must(t, pty.SetSize(master, 31, 97))
	cmd := exec.CommandContext(t.Context(), harness.Binary())
	cmd.Args, cmd.Dir = append([]string{"ssi", "onnode"}, r.args...), dir
	cmd.Env = []string{api.SocketEnv + "=" + path, "GODEBUG=inittrace=1", "ODD=\"\\\n\xff"}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader("input"), io.Discard, stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if r.terminal[0] {
		cmd.Stdin = slave
	}
	if r.terminal[1] {
		cmd.Stdout = slave
	}
	if fd := slices.Index(r.terminal[:], true); fd >= 0 {
		cmd.SysProcAttr.Setctty, cmd.SysProcAttr.Ctty = true, fd
	}
	if err := cmd.Run(); cmd.ProcessState.ExitCode() != 255 {
		t.Errorf("onnode %q: %v, want status 255", r.args, err)
	}
	server.Close()
	testkit.Must(t, <-served)
	lines := strings.Split(strings.TrimSpace(trace()), "\n")
	return seen, lines[len(lines)-1]
}

// TestEarlyRequest: onnode sends its request before the program is initialised. It is the request that the program
// sends for the equivalent long options, and it is sent once.
func TestEarlyRequest(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for _, c := range []struct {
		short, long string
		terminal    [3]bool
		files       uint8
	}{
		{short: "12 true", long: "12 true"},
		{short: "twelve -- a|b", long: "12 a|b"},
		{short: "-np 12 -n x", long: "--no-input --pin 12 -n x", files: protocol.NoStdin},
		{short: "-s -l 12 a b", long: "--shell --localview 12 a b"},
		{short: "-C ../x/ 12 pwd", long: "--directory ../x/ 12 pwd"},
		{short: "-C /a//b/.. 12 pwd", long: "--directory /a//b/.. 12 pwd"},
		{short: "12 vi", long: "12 vi", terminal: [3]bool{true, true}, files: protocol.SplitStderr},
		{short: "12 cat", long: "12 cat", terminal: [3]bool{1: true}},
		{short: "-n 12 cat", long: "--no-input 12 cat", terminal: [3]bool{true, true}, files: protocol.NoStdin},
	} {
		got, message := onnodeRun{args: strings.Fields(c.short), terminal: c.terminal}.run(t, dir)
		want, _ := onnodeRun{args: strings.Fields("--pin=false " + c.long), terminal: c.terminal}.run(t, dir)
		if len(got) != 1 || len(want) != 1 || !got[0].early || want[0].early || message != "onnode: refused" {
			t.Errorf("%s: requests %+v and %+v, message %q", c.short, got, want, message)
			continue
		}
		r := got[0]
		if slices.Equal(r.Token, want[0].Token) || len(r.Token) != protocol.TokenSize {
			t.Errorf("%s: token %x", c.short, r.Token)
		}
		want[0].Token, want[0].early = r.Token, true
		if diff := cmp.Diff(want[0], r, cmp.AllowUnexported(r), cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("%s: %s", c.short, diff)
		}
		term := r.Term
		if r.TTY != nil {
			term = &r.TTY.Term
		}
		if has := c.terminal != [3]bool{}; r.Files&^protocol.AsSurrogate != c.files || has != (term != nil) ||
			has && (term.Rows != 31 || term.Cols != 97 || term.Lflag&syscall.ECHO == 0) {
			t.Errorf("%s: files %#x, terminal %+v", c.short, r.Files, term)
		}
	}
}

// TestEarlyRequestFails: the program takes over a request that does not make it a surrogate at once.
func TestEarlyRequestFails(t *testing.T) {
	t.Parallel()
	dir, args := t.TempDir(), []string{"twelve", "true"}
	if seen, message := (onnodeRun{args: args, slow: true}).run(t, dir); len(seen) != 1 || message != "onnode: refused" {
		t.Errorf("a slow daemon: requests %+v, message %q", seen, message)
	}
	if seen, _ := (onnodeRun{args: args, noNames: true}).run(t, dir); len(seen) != 1 || seen[0].Node != 12 {
		t.Errorf("an older daemon: requests %+v", seen)
	}
	seen, _ := onnodeRun{args: args, hangUp: true}.run(t, dir)
	if len(seen) != 2 || !seen[0].early || !seen[1].Again || !slices.Equal(seen[0].Token, seen[1].Token) {
		t.Errorf("a daemon that exits: requests %+v", seen)
	}
}
