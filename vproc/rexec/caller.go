package rexec

import (
	"bytes"
	"context"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/holder"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/proc"
)

// openTime bounds opening a stream to another node, and receiving a request on it.
const OpenTimeout = 10 * time.Second

const (
	spawnTimeout = 10 * time.Second // to create a process

	// maxHeader is the longest request that travels in the header of a stream;
	// longer ones follow it.
	maxHeader = 60 << 10
)

// HandleAPI serves the method api.ExecRun.
func (s *Server) HandleAPI(ctx context.Context, call *api.Call, in api.ExecRequest) error {
	req, err := s.requestOf(call, &in)
	if err != nil {
		return err
	}
	node := in.Node
	if node == 0 {
		node = s.c.Node
	}
	if node == s.c.Node {
		if canExecLocally(call, &in) {
			_, err := call.Upgrade(api.ExecReply{Here: true, Node: s.c.Node})
			return err
		}
		req.Spec.Place = proc.Place{}
	}
	if err := holder.Check(ctx, int(call.Peer.PID)); err != nil {
		return errno.New(errno.Other, "", 0, "process %d cannot start a command: %w", call.Peer.PID, err)
	}
	return s.relay(ctx, call, node, req, &in)
}

// requestOf makes a request of what the caller asks and what the kernel tells
// of the caller.
func (s *Server) requestOf(call *api.Call, in *api.ExecRequest) (*Request, error) {
	if in.Node != 0 && !in.Node.Valid() {
		return nil, errno.New(errno.Invalid, "", 0, "%d is not a node number", in.Node)
	}
	req := &Request{Files: in.Files & (NoStdin | SplitStderr | Background), Term: in.Term}
	if in.Term == nil {
		req.Files &^= Background
	}
	req.Spec = proc.Spec{
		Argv: SplitNUL(in.Argv), Path: string(in.Path), Env: SplitNUL(in.Env), Dir: string(in.Dir),
		UID: call.Peer.UID, GID: call.Peer.GID, Groups: call.Peer.Groups,
		Umask: in.Umask & 0o777, Session: in.Term != nil, Background: req.Files&Background != 0,
	}
	if len(req.Spec.Argv) == 0 || req.Spec.Argv[0] == "" && req.Spec.Path == "" || bytes.IndexByte(in.Path, 0) >= 0 {
		return nil, errno.New(errno.Invalid, "", 0, "no command")
	}
	if len(req.Spec.Dir) == 0 || req.Spec.Dir[0] != '/' {
		return nil, errno.New(errno.Invalid, "", 0, "the working directory %q is not an absolute path", req.Spec.Dir)
	}
	if len(in.Token) == TokenSize {
		var err error
		if req.Session, err = NewSession(call, in.Token); err != nil {
			return nil, errno.New(errno.Other, "", 0, "process %d: %w", call.Peer.PID, err)
		}
	}
	if req.Session != (Session{}) && in.Term == nil {
		req.TTY = in.TTY
	}
	if err := readCallerAttributes(call, req, in.Files&AsSurrogate != 0); err != nil {
		return nil, errno.New(errno.Other, "", 0, "limits of process %d: %w", call.Peer.PID, err)
	}
	if err := s.confine(call, in, &req.Spec); err != nil {
		return nil, err
	}
	return req, nil
}

// fromProcess fills in nice value and resource limits of the caller, and its place if
// it is to stand for the command. The pidfd
// proves afterwards that the PID was the caller's all the time.
func readCallerAttributes(call *api.Call, req *Request, isSurrogate bool) error {
	spec := &req.Spec
	if call.Peer.PID == 0 {
		// of a PID namespace that is not below this one: nothing is known, and 0 means "self" below
		return nil
	}
	pidfd, err := call.PeerPidfd()
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(pidfd) }()
	pid := int(call.Peer.PID)
	prio, err := unix.Getpriority(unix.PRIO_PROCESS, pid)
	if err != nil {
		return err
	}
	own, ok := proc.RelativesOf(call.Peer.PID)
	if isSurrogate && ok && inProcessSpace(&call.Peer) {
		spec.Place, spec.Ignored = IdentityOf(call.Peer.PID, &own), ignoredBy(call)
	}
	spec.Nice = int8(20 - prio) // the system call returns 20-nice
	if spec.Limits, err = proc.LimitsOf(pid); err != nil {
		return err
	}
	if ok {
		restoreFileLimit(own.Parent, spec.Limits)
	}
	return unix.PidfdSendSignal(pidfd, 0, nil, 0)
}

// lowerFiles undoes what package syscall of Go (rlimit.go) does before main of a
// client: it raises the soft limit of open files to one below the hard one, and
// does not tell what it was. The process that started the client still has it,
// unless it changed the limit for the client alone.
func restoreFileLimit(by int32, limits []proc.Rlimit) {
	parent, err := proc.LimitsOf(int(by))
	if err != nil || len(parent) != len(limits) {
		return
	}
	own, was := &limits[unix.RLIMIT_NOFILE], parent[unix.RLIMIT_NOFILE]
	if own.Cur+1 == own.Max && was.Max == own.Max && was.Cur < own.Cur {
		own.Cur = was.Cur
	}
}

// notStarted explains an error of the spawn role like a shell.
func (r *commandRunner) spawnFailure(ctx context.Context, name string, err error) *Failure {
	var f *proc.Failure
	if !errors.As(err, &f) {
		late := errors.Is(ctx.Err(), context.DeadlineExceeded) ||
			ctx.Err() == nil && errors.Is(err, os.ErrDeadlineExceeded)
		if late {
			r.log.Error("the spawn role hangs and is started anew", "op", "spawn", "err", err)
			r.nodeLink.send(Message(MsgRestartSpawn))
			return Failf(errno.Timeout, r.c.Node, "%s: was not started within %s; is its file system dead?",
				name, spawnTimeout)
		}
		return Failf(errno.Unavailable, r.c.Node, "%s: %w", name, err)
	}
	node := r.c.Node
	switch {
	case f.Op == "chdir":
		return &Failure{126,
			errno.New(errno.NotFound, "", node, "cannot enter the working directory %s: %w", f.Path, f.Errno)}
	case f.Op == "exec" && f.Errno == unix.ENOENT:
		return &Failure{127, errno.New(errno.NotFound, "", node, "%s: not found", name)}
	case f.Op == "exec" && f.Errno == unix.EACCES:
		return &Failure{126, errno.New(errno.Permission, "", node, "%s: permission denied", name)}
	case f.Op == "exec":
		return &Failure{126, errno.New(errno.Other, "", node, "%s: %w", name, f.Errno)}
	}
	return Failf(errno.Other, node, "%s: %s: %w", name, f.Op, f.Errno)
}
