package rexec

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/lifecycle"
	"ssi/vproc/rexec/protocol"
)

// A caller can be killed before it knows whether its command has started. Its node then revokes the command's token,
// which ends the command, and makes a request in transit ineffective. During a migration the caller knows
// neither the next node nor the next token, so it names the process by its PID.

// revokeToken asks a node to end the command of a token, or to prevent its start.
func (env *daemonEnv) revokeToken(node id.Node, token lifecycle.Token) lifecycle.Answer {
	return env.revokeOn(api.ExecRevocation{Node: cmp.Or(node, env.c.Node), Token: token[:]})
}

// revokeProcess asks a node to end the process with a caller's PID. Without caller.Inode, it only asks whether that
// process has ended.
func (env *daemonEnv) revokeProcess(node id.Node, caller protocol.Session) lifecycle.Answer {
	return env.revokeOn(api.ExecRevocation{Node: node, Token: make([]byte, protocol.TokenSize), PID: caller.Caller,
		Inode: caller.Inode})
}

// revokeEverywhere calls revokeProcess for all other nodes. The process must have left its last known node. It cannot
// migrate again, because that needs its caller.
func (env *daemonEnv) revokeEverywhere(caller protocol.Session) lifecycle.Answer {
	var status api.ClusterStatus
	if !env.callNodeDaemon(api.MethodClusterStatus, api.StatusParams{}, &status) {
		return lifecycle.Unanswered
	}
	answer := lifecycle.Gone
	for _, n := range status.Nodes {
		if n.Node != env.c.Node {
			answer = min(answer, env.revokeProcess(n.Node, caller))
		}
	}
	return answer
}

func (env *daemonEnv) revokeOn(r api.ExecRevocation) lifecycle.Answer {
	ask := func() lifecycle.Answer {
		if env.callNodeDaemon(api.ExecRevoke, r, &struct{}{}) {
			return lifecycle.Gone
		}
		return lifecycle.Unanswered
	}
	if r.Node == env.c.Node {
		return ask()
	}
	return env.askNode(r.Node, ask)
}

// HandleRevoke serves the method api.ExecRevoke.
func (s *Server) HandleRevoke(ctx context.Context, call *api.Call, in api.ExecRevocation) error {
	if call.Peer.UID != 0 {
		return errno.New(errno.Permission, "", 0, "only root can revoke a command")
	} else if len(in.Token) != protocol.TokenSize || !in.Node.Valid() {
		return errno.New(errno.Invalid, "", 0, "invalid session token or node number")
	}
	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()
	var conn net.Conn
	var err error
	if in.Node == s.c.Node {
		conn, err = s.daemon.openDaemon(0)
	} else {
		conn, err = s.c.Peers.OpenBulk(ctx, in.Node, Streams, nil)
	}
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	request := protocol.ResumeRequest{UID: protocol.Revoke,
		Session: protocol.Session{Token: lifecycle.Token(in.Token), Caller: in.PID, Inode: in.Inode}}
	if _, err := conn.Write(request.Frame()); err != nil {
		return err
	}
	frames := protocol.FrameReader{R: conn}
	_, data, err := frames.Next()
	if err != nil {
		return err
	}
	f, err := protocol.DecodeFailure(data)
	if err != nil {
		return err
	} else if f.Err.Kind != errno.NotFound {
		return f.Err
	}
	return call.Reply(struct{}{})
}

// revoke serves revokeToken and revokeProcess. The result is NotFound if no process is left.
func (r *commandRunner) revoke(from id.Node, s protocol.Session) *Failure {
	if s.Caller == 0 && r.endToken(s.Token) || s.Caller != 0 && r.endProcess(from, s) {
		return protocol.Failf(errno.NotFound, r.c.Node, "the command no longer exists")
	}
	return protocol.Failf(errno.Unavailable, r.c.Node, "the command of node %d has not ended yet", from)
}

// endToken ends the command of a token or prevents its start, and reports whether it is gone.
func (r *commandRunner) endToken(token lifecycle.Token) bool {
	r.mu.Lock()
	c := r.sessions.byToken.Lookup(token)
	if c == nil {
		r.sessions.spend(token)
	}
	if r.mu.Unlock(); c != nil {
		return c.endWithCaller()
	} else if !r.procs.endAbandoned(token) {
		return false
	}
	r.forgetStart(token)
	return true
}

// endProcess ends the commands of a caller, and reports whether its process is gone. The home node answers
// for all nodes, because it keeps a hosted caller until then.
func (r *commandRunner) endProcess(from id.Node, caller protocol.Session) bool {
	pid := caller.Caller
	r.mu.Lock()
	commands := slices.DeleteFunc(slices.Collect(r.sessions.byToken.All()), func(c *command) bool {
		return c.from != from || c.req.Session.Caller != pid || c.req.Session.Inode != caller.Inode
	})
	guest := r.procs.running.Lookup(pid) != nil
	r.mu.Unlock()
	for _, c := range commands {
		c.endWithCaller()
	}
	if r.isHome(pid) {
		return hasExited(pid) && r.callers.lookup(pid) == nil
	}
	return !guest || hasExited(pid)
}

// endWithCaller begins to end a command whose caller was killed, and reports whether its process has left this node.
func (c *command) endWithCaller() bool {
	switch {
	case c.exitSent.Load() || c.migrated.Load() != nil: // an output forwarder may have the link
		return true
	case !c.serving.Load():
		c.decide(false)
	case c.identity.PID != 0:
		_ = c.p.send(unix.SIGKILL, 0) // it may have exited
		return hasExited(c.p.pid)
	default:
		c.conn.(resumableLink).Fail(io.EOF) // serve hangs it up
	}
	return false
}

// hasExited reports whether no thread of a local process is left.
func hasExited(pid int32) bool {
	pidfd, err := unix.PidfdOpen(int(pid), 0)
	if err != nil {
		return errors.Is(err, unix.ESRCH) || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT)
	}
	defer func() { _ = unix.Close(pidfd) }()
	return poll.Readable(uintptr(pidfd))
}
