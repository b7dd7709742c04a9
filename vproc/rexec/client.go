package rexec

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/invocation"
	"ssi/internal/proc"
	"ssi/internal/pty"
	"ssi/internal/resume"
	"ssi/internal/retry"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
)

// TTY says whether the command gets a terminal.
type TTY uint8

// Values of TTY.
const (
	TTYAuto TTY = iota // if stdin and stdout are terminals
	TTYNever
)

// Options describes a command and where to run it.
type Options struct {
	Socket string   // the node daemon's socket; empty for the default of api.Dial
	Node   id.Node  // where to run; 0 for the node of that daemon
	Argv   []string // the command and its arguments
	Path   string   // the file to execute, which must contain a slash; empty to look up Argv[0]
	Env    []string // nil for this process's environment
	Dir    string   // empty for this process's working directory
	TTY    TTY      // whether the command gets a terminal
	// Surrogate makes this process the command's surrogate if possible. The command then has its PID, parent, process
	// group and session, or replaces it if Node is this node (see Here). The process must do nothing else.
	Surrogate bool
	// Small lets rexecd shrink this process to a few pages and take over its work, in which case Run does not return.
	// It requires the process's own standard streams.
	Small *api.Complaint
	// Waiting, if set, makes Run wait while Node is a member but cannot be reached. It is called once, with the cause,
	// if that takes long.
	Waiting func(cause string)
	// Sent, if set, is a request for these options that this process has already sent. Run takes over its connection.
	Sent   *invocation.Sent
	Stdin  io.Reader // nil for /dev/null; only an *os.File can be a terminal
	Stdout io.Writer // nil: discarded
	Stderr io.Writer // nil: discarded
}

// ExitStatus is how a command ended.
type ExitStatus struct {
	Code   int         // 0 to 255; valid if Signal is 0
	Signal unix.Signal // the signal that killed it, or 0
	Core   bool        // it dumped core
}

// Number is the status as a shell shows it in $?.
func (s ExitStatus) Number() int {
	if s.Signal != 0 {
		return 128 + int(s.Signal)
	}
	return s.Code
}

// wait returns the status in the format of wait(2).
func (s ExitStatus) wait() unix.WaitStatus {
	if s.Signal != 0 {
		return unix.WaitStatus(s.Signal) | unix.WaitStatus(protocol.Flag(s.Core))<<7
	}
	return unix.WaitStatus(s.Code) << 8
}

// Exit ends this process the way the command ended: with its status, or by its
// signal without dumping core.
func (s ExitStatus) Exit() {
	if s.Signal != 0 {
		proc.DieBy(s.Signal)
	}
	os.Exit(s.Number())
}

// Here is the error that Run returns if a surrogate is already on the requested node. The process should execute the
// command itself.
type Here struct{ Node id.Node }

func (h *Here) Error() string { return "node " + h.Node.String() + " is the local node" }

// startTimeout is how long the node daemon may take to start the relay.
const startTimeout = 15 * time.Second

// waitNoticeTime is how long a caller waits for a node before it calls Options.Waiting.
const waitNoticeTime = 3 * time.Second

// startTries is how often a request is sent if the node daemon keeps restarting. The token prevents a second start.
const startTries = 3

// Run runs a command on a node and relays its files, its terminal and the
// signals that this process receives. If the command could not be run or its
// end is not known, err is a *Failure, a *Here, or the cause of ctx, and the status is
// what a shell would show: 127 not found, 126 found but not run, 255 node lost
// or out of reach.
//
// A Stdin that is not an *os.File may be read from for as long as its Read
// blocks, even after Run has returned.
func Run(ctx context.Context, o Options) (ExitStatus, error) {
	s, err := open(ctx, &o)
	if err != nil {
		if here, ok := errors.AsType[*Here](err); ok {
			return ExitStatus{}, here
		}
		f, ok := errors.AsType[*Failure](err)
		if !ok {
			e, ok := errors.AsType[*errno.Error](err)
			if !ok {
				e = errno.New(errno.Other, "", o.Node, "%w", err)
			}
			f = &Failure{Status: 255, Err: e}
		}
		return ExitStatus{Code: f.Status}, f
	}
	return s.run(ctx)
}

// open asks the node daemon of this machine to run the command.
func open(ctx context.Context, o *Options) (*caller, error) {
	req, s, err := prepare(o)
	if err != nil {
		return nil, err
	}
	conn, reply, err := s.submit(ctx, req)
	if err != nil {
		return nil, err
	}
	if s.tty != nil {
		s.confirmTTY(req.TTY.Files, reply.Lasting)
	}
	switch {
	case reply.Here:
		_ = conn.Close()
		return nil, cmp.Or[error](setFileLimit(req.FileLimit), &Here{reply.Node})
	case reply.Lasting:
		l := resumableLink{&resume.Stream{}}
		s.conn, s.request, req.Incarnations = l, req, reply.Incarnations
		return s, l.Attach(conn, 0)
	}
	s.conn = newPlainLink(conn)
	return s, nil
}

// setFileLimit sets the soft RLIMIT_NOFILE to api.ExecRequest.FileLimit, for a command that this process executes.
func setFileLimit(soft uint64) error {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil || soft == 0 {
		return err
	}
	limit.Cur = soft
	return unix.Setrlimit(unix.RLIMIT_NOFILE, &limit)
}

// submit sends a request to the node daemon until that has passed it on.
func (c *caller) submit(ctx context.Context, req *api.ExecRequest) (net.Conn, *api.ExecReply, error) {
	began, tries, reported := time.Now(), 1, false
	incarnations, reason := "", "" // from the last reply that asked to wait
	for range retry.Until(ctx, reconnectMinDelay, reconnectMaxDelay) {
		if reason != "" && !reported && time.Since(began) > waitNoticeTime {
			c.opts.Waiting(reason)
			reported = true
		}
		if reason != "" && !req.Again && c.fenced(ctx) {
			continue
		}
		conn, reply, err := c.upgrade(ctx, api.ExecRun, req)
		if errors.Is(err, api.ErrEnded) && (tries < startTries || incarnations != "") {
			req.Again, req.Incarnations, tries = true, incarnations, tries+1
			continue
		}
		if e, ok := errors.AsType[*errno.Error](err); ok && req.Incarnations != "" && e.Op != api.OpConnect &&
			mayBeOutage(err) { // the incarnations prevent a second start
			continue
		}
		if err != nil || reply.Retry == "" {
			return conn, reply, err
		}
		incarnations, reason = reply.Incarnations, reply.Retry
		_ = conn.Close()
	}
	return nil, nil, context.Cause(ctx)
}

// fenced reports whether this node has no lease, or its daemon is restarting. A request must not be repeated then: if
// the node rejoins while it is pending, the caller cannot know whether the command has started.
func (c *caller) fenced(ctx context.Context) bool {
	client, err := c.self.dial(ctx)
	if err != nil {
		return false // the request reports it
	}
	defer func() { _ = client.Close() }()
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	var status api.ClusterStatus
	err = client.Call(ctx, api.MethodClusterStatus, api.StatusParams{}, &status)
	return err == nil && !status.Serving || errors.Is(err, api.ErrEnded)
}

// upgrade calls a method of the node daemon that hands over the connection.
func (c *caller) upgrade(ctx context.Context, method string, params any) (net.Conn, *api.ExecReply, error) {
	sent := c.opts.Sent
	c.opts.Sent = nil
	client, err := c.connection(ctx, sent) // not timed, because the path lookup may wait for a shared root
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := retry.WithRunningTimeout(ctx, startTimeout, context.DeadlineExceeded)
	defer cancel()
	var conn net.Conn
	reply := &api.ExecReply{}
	if sent != nil {
		conn, err = client.AwaitUpgrade(ctx, method, reply)
	} else {
		conn, err = client.Upgrade(ctx, method, params, reply)
	}
	if err != nil {
		_ = client.Close()
		return nil, nil, err
	}
	return conn, reply, nil
}

// connection returns the connection of sent, or a new one if that is nil.
func (c *caller) connection(ctx context.Context, sent *invocation.Sent) (*api.Client, error) {
	if sent == nil {
		return c.self.dial(ctx)
	}
	return clientOf(os.NewFile(uintptr(sent.Socket), api.Socket))
}

// clientOf returns a client for a connection to the node daemon, and closes f.
func clientOf(f *os.File) (*api.Client, error) {
	defer func() { _ = f.Close() }()
	conn, err := net.FileConn(f)
	if err != nil {
		return nil, err
	}
	return api.NewClient(conn.(*net.UnixConn)), nil
}

// prepare creates the request and the caller.
func prepare(o *Options) (*api.ExecRequest, *caller, error) {
	if len(o.Argv) == 0 || o.Path != "" && !strings.Contains(o.Path, "/") {
		return nil, nil, errno.New(errno.Invalid, "", 0, "no command given")
	}
	c, req := newCaller(o), &api.ExecRequest{}
	params, err := c.params()
	if err != nil {
		return nil, nil, errno.New(errno.NotFound, "", 0, "%w", err)
	}
	if err := json.Unmarshal(params, req); err != nil {
		return nil, nil, err
	}
	if n := len(req.Argv) + len(req.Env); n > proc.MaxSpec {
		return nil, nil, &Failure{Status: 126, Err: errno.New(errno.Full, "", o.Node,
			"%s: argument list too long: %d bytes with the environment, at most %d", o.Argv[0], n, proc.MaxSpec)}
	}
	if req.Term != nil {
		c.useTerminal(req.Term)
		c.inForeground = req.Files&protocol.Background == 0
	} else if req.TTY != nil {
		f, _ := os.OpenFile("/dev/tty", os.O_RDWR|unix.O_NONBLOCK|unix.O_NOCTTY, 0) // fails only after a hangup
		c.useControllingTTY(f, req.TTY)
	}
	return req, c, nil
}

// params returns the encoded request.
func (c *caller) params() ([]byte, error) {
	o := c.opts
	if o.Sent != nil {
		return o.Sent.Params, nil
	}
	command := invocation.Command{Node: int(o.Node), Argv: o.Argv, Env: o.Env, Path: o.Path, Dir: o.Dir,
		Umask: int(umask(o.Surrogate)), Wait: o.Waiting != nil, Surrogate: o.Surrogate, NoInput: o.Stdin == nil,
		Streams:  [3]int{descriptorOf(c.stdin), descriptorOf(c.stdout), descriptorOf(c.stderr)},
		Terminal: o.TTY == TTYAuto, Small: (*invocation.Complaint)(o.Small)}
	if o.Env == nil {
		command.Env = os.Environ()
	}
	return command.Params()
}

// descriptorOf returns -1 if f is nil or closed. Unlike f.Fd, it does not make the file block.
func descriptorOf(f *os.File) int {
	number := -1
	if raw, err := f.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { number = int(fd) })
	}
	return number
}

// useTerminal makes stdin the command's terminal, unless it has been hung up. It will get the modes t back.
func (c *caller) useTerminal(t *api.Term) {
	if modes, err := pty.Modes(c.stdin); err == nil {
		c.term = stdio.NewRawTerminal(c.stdin, *protocol.Termios(*modes, t), c.self.foreground)
	}
}

// useControllingTTY is like useTerminal for the controlling terminal f, which may be nil. It takes ownership of f.
func (c *caller) useControllingTTY(f *os.File, t *api.TTY) (current *unix.Termios) {
	modes, err := pty.Modes(f)
	if err != nil {
		_ = f.Close()
		return nil
	}
	c.tty = stdio.NewCallerTTY(f, *protocol.Termios(*modes, &t.Term), c.self.foreground, c.sending)
	return modes
}

// umask returns this process's umask. If alone is set, it briefly changes the umask, which is faster than reading
// proc_pid_status(5).
func umask(alone bool) uint16 {
	if alone {
		old := unix.Umask(0)
		unix.Umask(old)
		return uint16(old)
	}
	b, err := os.ReadFile("/proc/self/status")
	if err == nil {
		if v, err := strconv.ParseUint(string(proc.Field(b, "Umask")), 8, 16); err == nil {
			return uint16(v)
		}
	}
	return 0o022
}

// confirmTTY records whether the command got a controlling terminal; the first version of ssi provides none. If the
// terminal is the command's stdin, the caller reads no other input.
func (c *caller) confirmTTY(files uint8, is bool) {
	switch {
	case !is:
		_ = c.tty.File.Close()
		c.tty = nil
	case files&1 != 0:
		c.stdin, c.opts.Stdin = nil, nil
	}
}
