package vproc

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cluster/endpoint"
	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/cluster/member"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/vproc/rexec"
	"ssi/vproc/rexec/protocol"
)

// Direct streams connect the rexecd daemons of two nodes, without the node daemons in between; see decision 0101.

const (
	// directByte is the first byte of a connection to rexecd; see ics.Apart.
	directByte = 0xcd
	// directStream, followed by a connection type of package protocol, is the name of a direct stream.
	directStream = "rexecd."
	// directPerPeer limits the direct streams to a node, and those from it.
	directPerPeer = 4096

	// rexecd asks its node daemon, which asks the other node, whether that node accepts direct streams.
	methodDirect = "ssi.exec.Direct"      // directQuery → directQuery; root
	callDirect   = "ssi.exec.Role/Direct" // BoolValue each way
	askTimeout   = 3 * time.Second
	// indirectTime is how long a negative answer is remembered.
	indirectTime = 5 * time.Second
)

type directQuery struct {
	Node    id.Node
	Accepts bool
}

// registerDirect sets up the node daemon's part.
func registerDirect(t *ics.Transport, local *api.Server, server *rexec.Server) {
	t.HandleApart(directByte, func(_ context.Context, conn *net.TCPConn) error {
		if _, err := conn.Read(make([]byte, 1)); err != nil { // directByte
			return err
		}
		return server.PassDirect(conn)
	})
	t.Handle(callDirect, ics.Unary(func(context.Context, *wrapperspb.BoolValue) (*wrapperspb.BoolValue, error) {
		accepts, err := server.AcceptsDirect()
		return wrapperspb.Bool(accepts), err
	}))
	local.Handle(methodDirect, api.Limited(true, api.Answers(
		func(ctx context.Context, q directQuery) (directQuery, error) {
			var accepts wrapperspb.BoolValue
			err := t.Call(ctx, q.Node, callDirect, &wrapperspb.BoolValue{}, &accepts)
			if errno.Is(err, errno.NotFound) { // an earlier release
				err = nil
			}
			return directQuery{q.Node, accepts.GetValue()}, err
		})))
}

// directStreams implements rexec.DirectStreams.
type directStreams struct {
	*endpoint.Endpoint
	self    id.Node
	host    *iod.Host     // for the links of migrated processes
	started chan struct{} // closed when there is a plan

	mu      sync.Mutex // a leaf lock
	plan    endpoint.Plan
	accepts map[id.Node]bool
	refuses map[id.Node]time.Time // when each said so
}

// newDirectStreams creates the transport, which the caller must close.
func newDirectStreams(self id.Node, stateDir string, keep *keeper.Client, log *slog.Logger) (*directStreams, error) {
	e, err := endpoint.New(endpoint.Config{Self: self, StateDir: stateDir, FirstByte: directByte, Log: log,
		Limits: ics.Limits{StreamsPerPeer: directPerPeer, BackoffMax: 200 * time.Millisecond}})
	if err != nil {
		return nil, err
	}
	return &directStreams{Endpoint: e, self: self, started: make(chan struct{}),
		host:    iod.NewPeerHost(self, e, keep, log),
		accepts: map[id.Node]bool{}, refuses: map[id.Node]time.Time{}}, nil
}

// run passes the incoming streams to d, and follows the membership until ctx ends.
func (s *directStreams) run(ctx context.Context, d *rexec.Daemon) {
	for _, connType := range []byte{protocol.ConnMigration, protocol.ConnRecall, protocol.ConnPageServer,
		protocol.ConnGuestTunnel, protocol.ConnUrings} {
		s.Transport.HandleBulk(directStream+string(connType),
			func(ctx context.Context, from ics.Remote, _ []byte, stream ics.Stream) {
				hastenPages(connType, stream)
				if served, ok := s.admit(connType); ok && d.ServeDirect(served, from.Node, stream) {
					<-ctx.Done()
				}
			})
	}
	start := sync.OnceFunc(func() { close(s.started) })
	for range retry.Until(ctx, 10*time.Millisecond, time.Second) {
		if s.Follow(ctx, func(p endpoint.Plan) {
			s.host.Follow(p)
			s.mu.Lock()
			defer s.mu.Unlock()
			s.plan = p
			start()
		}) != nil { // rexecd restarts only if the node number has changed too
			_ = s.Reload() // on failure Follow fails again
		}
	}
}

// admit returns the connection type that serves a stream, and reports whether this node's state allows it.
func (s *directStreams) admit(connType byte) (served byte, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if connType == protocol.ConnRecall {
		return protocol.ConnMigration, s.plan.State == member.Up || s.plan.State == member.Shutdown
	}
	return connType, connType != protocol.ConnMigration || s.plan.State == member.Up
}

// awaitPlan returns the current plan. It waits for the first one.
func (s *directStreams) awaitPlan(ctx context.Context) (endpoint.Plan, error) {
	select {
	case <-s.started:
	case <-ctx.Done():
		return endpoint.Plan{}, errno.New(errno.Unavailable, "", s.self, "the node daemon is not responding")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.plan, nil
}

// Accept implements rexec.DirectStreams.
func (s *directStreams) Accept(ctx context.Context, conn net.Conn) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	if _, err := s.awaitPlan(ctx); err == nil {
		s.Transport.ServeConn(conn)
	} else {
		_ = conn.Close()
	}
}

// Dial implements rexec.DirectStreams.
func (s *directStreams) Dial(ctx context.Context, n id.Node, connType byte) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, protocol.OpenTimeout)
	defer cancel()
	plan, err := s.awaitPlan(ctx)
	switch {
	case err != nil:
		return nil, err
	case !plan.Serving.OK || !plan.Peers[n].Member:
		return nil, errno.New(errno.Unavailable, "", n, "it is not in contact with this node")
	case plan.State == member.NeverUp: // the node daemon is of an earlier release
		return nil, errors.ErrUnsupported
	}
	if err := s.checkAccepts(ctx, n); err != nil {
		return nil, err
	}
	open := s.Transport.OpenPooled
	if connType == protocol.ConnGuestTunnel { // it stays open
		open = s.Transport.OpenBulk
	}
	stream, err := open(ctx, n, directStream+string(connType), nil)
	if err != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.accepts, n) // it may have been downgraded
		return nil, err
	}
	if hastenPages(connType, stream); connType == protocol.ConnMigration || connType == protocol.ConnRecall {
		if err := awaitAdmission(stream); err != nil {
			return nil, errors.Join(err, stream.Close())
		}
	}
	return stream, nil
}

// hastenPages shortens the round trips of a page stream, for which a thread waits.
func hastenPages(connType byte, stream ics.Stream) {
	if connType == protocol.ConnPageServer {
		ics.Hasten(stream)
	}
}

// awaitAdmission reads the byte with which rexec.Daemon.ServeDirect admits a migration.
func awaitAdmission(stream net.Conn) error {
	_ = stream.SetReadDeadline(time.Now().Add(askTimeout)) // the read fails too
	if _, err := io.ReadFull(stream, make([]byte, 1)); err != nil {
		return err
	}
	return stream.SetReadDeadline(time.Time{})
}

// checkReach returns errors.ErrUnsupported unless this node and node n accept each other's direct streams.
func (s *directStreams) checkReach(ctx context.Context, n id.Node) error {
	if plan, err := s.awaitPlan(ctx); err != nil {
		return err
	} else if plan.Serving.OK && plan.State == member.NeverUp { // the node daemon is of an earlier release
		return errors.ErrUnsupported
	}
	return s.checkAccepts(ctx, n)
}

// checkAccepts returns errors.ErrUnsupported if a node accepts no direct streams.
func (s *directStreams) checkAccepts(ctx context.Context, n id.Node) error {
	s.mu.Lock()
	accepts, refuses := s.accepts[n], time.Since(s.refuses[n]) < indirectTime
	s.mu.Unlock()
	if accepts {
		return nil
	} else if refuses {
		return errors.ErrUnsupported
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	q := directQuery{Node: n}
	if err := api.Ask(ctx, api.Socket, methodDirect, q, &q); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.accepts[n] = q.Accepts; !q.Accepts {
		s.refuses[n] = time.Now()
		return errors.ErrUnsupported
	}
	return nil
}
