package rexec

import (
	"context"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/vproc/rexec/lifecycle"
	"ssi/vproc/rexec/protocol"
)

// A caller can be killed before it knows whether its command has started. Its node then revokes the command's token,
// so that a request that is still in transit has no effect.

// revoke asks the command's node to revoke the token.
func (h *hostedCaller) revoke() lifecycle.Answer {
	at := h.state.Progress()
	return h.host.askNode(at.Node, func() lifecycle.Answer {
		if h.host.callNodeDaemon(api.ExecRevoke, api.ExecRevocation{Node: at.Node, Token: at.Token[:]}, &struct{}{}) {
			return lifecycle.Gone
		}
		return lifecycle.Unanswered
	})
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
	conn, err := s.c.Peers.OpenBulk(ctx, in.Node, Streams, nil)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	request := protocol.ResumeRequest{Session: protocol.Session{Token: lifecycle.Token(in.Token)},
		UID: protocol.Revoke}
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

// revoke prevents a start with a token. The result is NotFound if no process of that token is left. An existing
// command ends when its node learns that the caller is gone.
func (r *commandRunner) revoke(from id.Node, token lifecycle.Token) *Failure {
	r.mu.Lock()
	exists := r.sessions.byToken.Lookup(token) != nil
	if !exists {
		r.sessions.spend(token)
	}
	r.mu.Unlock()
	if exists || !r.procs.endAbandoned(token) {
		return protocol.Failf(errno.Unavailable, r.c.Node, "the command of node %d has not ended yet", from)
	}
	r.forgetStart(token)
	return protocol.Failf(errno.NotFound, r.c.Node, "the command no longer exists")
}
