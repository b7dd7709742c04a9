package rexec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/vproc/rexec/protocol"
)

// relay runs req on a node for the caller of call.
func (s *Server) relay(ctx context.Context, call *api.Call, node id.Node, req *protocol.Request,
	in *api.ExecRequest, mayHaveLocks bool) error {
	r := &relay{s: s, node: node, name: req.Name(), identity: req.Spec.Place, retried: in.Again, starting: true,
		failState: newFailState()}
	if in.Small != nil { // it becomes a surrogate even if the command gets a new PID
		r.identity.PID = call.Peer.PID
	}
	r.reconnecting.Store(in.Again)
	if f := s.enter(ctx, r, s.peer(node), &s.relays); f != nil {
		return s.retryLater(call, node, in, f.Err)
	}
	defer s.leave(r, &s.relays)
	if in.Wait && in.Incarnations == "" {
		in.Incarnations = s.incarnations(node) // a hosted caller gets it with the request
	}
	if r.incarnations = in.Incarnations; r.incarnations != "" && r.incarnations != s.incarnations(node) {
		return errno.New(errno.NotFound, "", node, "one of the nodes left the cluster; the result is unknown")
	}
	ctx, cancel := context.WithTimeout(ctx, protocol.OpenTimeout)
	defer cancel()
	mayStart := in.Again
	defer func() { r.locks.end(!mayStart) }()
	if err := r.addLocks(req, mayHaveLocks); errors.Is(err, errTooManyLocks) {
		return errno.New(errno.Full, "", s.c.Node, "%w (the limit is %d); take them in the command",
			err, maxCallerLocks)
	} else if err != nil {
		return errno.New(errno.Unavailable, "", s.c.Node, "list the inherited locks: %w", err)
	}
	var shrink *shrinking
	r.beforeSend = sync.OnceValue(func() (err error) {
		if mayStart = true; r.resumable {
			shrink, err = s.newShrinking(call, in, req, r.locks == nil || r.locks.ended)
		}
		return cmp.Or(err, shrink.hold(ctx))
	})
	if err := r.open(ctx, req); err != nil {
		if hosted, left := shrink.finish(); left != nil {
			return err
		} else if hosted != nil { // it reconnects, and repeats the request
			_ = hosted.Close()
			return err
		}
		if s.hasLeft(node) { // the caller need not try again
			return errno.New(errno.NotFound, "", node,
				"left the cluster or never joined it; `ssi cluster` lists the nodes")
		}
		if !r.resumable { // it may have arrived, and has no token
			return err
		}
		return s.retryLater(call, node, in, err)
	}
	return r.serve(call, func() (net.Conn, error) {
		if hosted, err := shrink.finish(); hosted != nil || err != nil {
			return hosted, err
		}
		return call.Upgrade(api.ExecReply{Lasting: r.resumable, Incarnations: r.incarnations})
	})
}

// incarnations returns api.ExecReply.Incarnations for commands on another node, or "" if that node runs none.
func (s *Server) incarnations(n id.Node) string {
	if s.c.IncarnationOf == nil || n == s.c.Node {
		return ""
	}
	theirs := s.c.IncarnationOf(n)
	if theirs == 0 {
		return ""
	}
	return fmt.Sprint(strings.TrimSpace(s.c.Incarnation), " ", theirs)
}

// retryLater asks a waiting caller to repeat a request that could not be sent to a member. For other requests and
// failures it returns err.
func (s *Server) retryLater(call *api.Call, node id.Node, in *api.ExecRequest, err error) error {
	if !in.Wait || in.Again || s.incarnations(node) == "" || !mayBeOutage(err) {
		return err
	}
	_, err = call.Upgrade(api.ExecReply{Retry: err.Error(), Incarnations: s.incarnations(node)})
	return err
}

// mayBeOutage reports whether a network outage can cause err.
func mayBeOutage(err error) bool {
	kinds := []errno.Kind{errno.Fenced, errno.Unavailable, errno.Timeout, errno.Stale, errno.Unknown}
	return slices.Contains(kinds, errno.KindOf(err))
}

// temporaryRefusal returns the error in a KindError frame if it only means that the other node has no lease yet. The
// caller then repeats its request.
func (r *relay) temporaryRefusal(data []byte) error {
	if f, err := protocol.DecodeFailure(data); err == nil && f.Err.Kind == errno.Fenced && r.resumable &&
		r.starting && r.incarnations != "" {
		return f
	}
	return nil
}
