package rexec

import (
	"bytes"
	"context"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/holder"
	"ssi/internal/api"
	"ssi/internal/ctxnode"
	"ssi/internal/errno"
	"ssi/internal/proc"
	"ssi/vproc/migrate"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/usage"
)

const (
	// spawnTimeout limits one attempt to create a process. It is longer than PID 1 needs to restart a hung daemon.
	spawnTimeout = time.Minute
	// idleTimeout is the same for a migration, whose process is frozen meanwhile.
	idleTimeout = 10 * time.Second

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
	return s.relay(ctx, call, node, req, &in, mayHaveLocks(call.Peer.PID))
}

// requestOf builds a request from the caller's parameters and its credentials as reported by the kernel.
func (s *Server) requestOf(call *api.Call, in *api.ExecRequest) (*protocol.Request, error) {
	if in.Node != 0 && !in.Node.Valid() {
		return nil, errno.New(errno.Invalid, "", 0, "%d is not a node number", in.Node)
	}
	req := &protocol.Request{Files: in.Files & (protocol.NoStdin | protocol.SplitStderr | protocol.Background),
		Term: in.Term}
	if in.Term == nil {
		req.Files &^= protocol.Background
	}
	req.Spec = proc.Spec{
		Argv: protocol.SplitNUL(in.Argv), Path: string(in.Path), Env: protocol.SplitNUL(in.Env), Dir: string(in.Dir),
		UID: call.Peer.UID, GID: call.Peer.GID, Groups: call.Peer.Groups,
		Umask: in.Umask & 0o777, Session: in.Term != nil, Background: req.Files&protocol.Background != 0,
	}
	if len(req.Spec.Argv) == 0 || req.Spec.Argv[0] == "" && req.Spec.Path == "" || bytes.IndexByte(in.Path, 0) >= 0 {
		return nil, errno.New(errno.Invalid, "", 0, "no command given")
	}
	if len(req.Spec.Dir) == 0 || req.Spec.Dir[0] != '/' {
		return nil, errno.New(errno.Invalid, "", 0, "the working directory %q is not an absolute path", req.Spec.Dir)
	}
	if len(in.Token) == protocol.TokenSize {
		var err error
		if req.Session, err = protocol.NewSession(call, in.Token); err != nil {
			return nil, errno.New(errno.Other, "", 0, "process %d: %w", call.Peer.PID, err)
		}
	}
	if req.Session != (protocol.Session{}) && in.Term == nil {
		req.TTY = in.TTY
	}
	if err := readCallerAttributes(call, in, req); err != nil {
		return nil, errno.New(errno.Other, "", 0, "read the limits of process %d: %w", call.Peer.PID, err)
	}
	if err := s.confine(call, in, &req.Spec); err != nil {
		return nil, err
	}
	return req, nil
}

// readCallerAttributes fills in the caller's nice value, resource limits and, for a surrogate, identity. A final check
// of the pidfd proves that the PID was not reused meanwhile.
func readCallerAttributes(call *api.Call, in *api.ExecRequest, req *protocol.Request) error {
	spec := &req.Spec
	if call.Peer.PID == 0 {
		// The caller's PID namespace is not visible here, and the calls below would take PID 0 as this process.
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
	if in.Files&protocol.AsSurrogate != 0 && ok && inProcessSpace(&call.Peer) {
		spec.Place, spec.Ignored = protocol.IdentityOf(call.Peer.PID, &own), ignoredBy(call)
		if started, err := usage.Started(pid); err == nil && spec.Place.PID != 0 {
			req.Started = usage.BootEpoch() + started
		}
	}
	spec.Nice = int8(20 - prio) // the system call returns 20-nice
	if spec.Limits, err = proc.LimitsOf(pid); err != nil {
		return err
	}
	switch {
	case !ok || len(spec.Limits) <= unix.RLIMIT_NOFILE: // the caller has exited
	case in.FileLimit != 0:
		files := &spec.Limits[unix.RLIMIT_NOFILE]
		files.Cur = min(in.FileLimit, files.Max)
	default:
		undoRaisedFileLimit(own.Parent, spec.Limits)
	}
	return unix.PidfdSendSignal(pidfd, 0, nil, 0)
}

// undoRaisedFileLimit undoes a change that Go's package syscall (rlimit.go) makes in a client: it raises the soft
// RLIMIT_NOFILE to one below the hard limit. onnode restores the limit or reports it, but other clients do not. Their
// parent still has the old value, unless it set a limit only for the client.
func undoRaisedFileLimit(by int32, limits []proc.Rlimit) {
	own := &limits[unix.RLIMIT_NOFILE]
	if own.Cur+1 != own.Max {
		return
	}
	parent, err := proc.LimitsOf(int(by))
	if err != nil || len(parent) != len(limits) {
		return
	}
	if was := parent[unix.RLIMIT_NOFILE]; was.Max == own.Max && was.Cur < own.Cur {
		own.Cur = was.Cur
	}
}

// canExecLocally reports whether a caller can execute a local command itself. The command must get this node's /dev.
func canExecLocally(call *api.Call, in *api.ExecRequest) bool {
	if in.Files&protocol.AsSurrogate == 0 || !inProcessSpace(&call.Peer) {
		return false
	}
	n, _ := ctxnode.Of(int(call.Peer.PID))
	return n == 0
}

// inProcessSpace reports whether a caller descends from the spawn daemon: it has a seccomp filter and a different
// mount namespace.
func inProcessSpace(p *api.Peer) bool {
	if p.Privileges.Filters == 0 {
		return false
	}
	view, err := os.Readlink("/proc/" + strconv.Itoa(int(p.PID)) + "/ns/mnt")
	if err != nil {
		return false
	}
	own, err := os.Readlink("/proc/self/ns/mnt")
	return err == nil && view != own
}

// ignoredBy returns the mask of signals that the caller ignored at startup. Go programs lose that state for SIGQUIT,
// so it is inferred from SIGINT; shells ignore both in background jobs.
func ignoredBy(call *api.Call) uint64 {
	b, err := proc.File(int(call.Peer.PID), "status")
	if err != nil {
		return 0
	}
	v, err := strconv.ParseUint(string(proc.Field(b, "SigIgn")), 16, 64)
	if err != nil {
		return 0
	}
	const hup, interrupt, quit = 1 << (unix.SIGHUP - 1), 1 << (unix.SIGINT - 1), 1 << (unix.SIGQUIT - 1)
	v &= hup | interrupt | 1<<(migrate.SIGMIGRATE-1)
	if v&interrupt != 0 {
		v |= quit
	}
	return v
}
