package rexec

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"slices"
	"time"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/resume"
	"ssi/internal/retry"
	"ssi/vproc/rexec/protocol"
)

const (
	reconnectMinDelay = 10 * time.Millisecond // doubles after each attempt
	reconnectMaxDelay = time.Second
	// noDaemonTimeout is how long the local node daemon may be unreachable. Normally PID 1 keeps its socket open
	// during a restart.
	noDaemonTimeout = 10 * time.Second
)

// keepConnected reconnects after each daemon restart or network failure, until the command can no longer exist.
func (c *caller) keepConnected(ctx context.Context, stream *resume.Stream) {
	for stream.AwaitLoss() {
		if err := c.reconnect(ctx, stream); err != nil {
			stream.Fail(err)
			return
		}
	}
}

// reconnect retries until the caller is connected. Any error is permanent.
func (c *caller) reconnect(ctx context.Context, stream *resume.Stream) error {
	reached := time.Now() // when the local node daemon last accepted a connection
	for range retry.Until(ctx, reconnectMinDelay, reconnectMaxDelay) {
		err := c.resume(ctx, stream)
		var e *errno.Error
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return net.ErrClosed
		case errors.Is(err, resume.ErrLost):
			return protocol.Failf(errno.Unavailable, 0, "some input for %s was lost when the local node daemon exited",
				c.opts.Argv[0])
		case !errors.As(err, &e): // the connection broke again
		case e.Op == api.OpConnect && time.Since(reached) > noDaemonTimeout:
			return c.connectionError(err)
		case e.Op == api.OpConnect:
			continue
		case slices.Contains([]errno.Kind{errno.NotFound, errno.Invalid, errno.Permission}, e.Kind),
			e.Kind == errno.Fenced && !c.opened.Load() && c.request.Incarnations == "": // see relay.incarnations
			return protocol.Failf(e.Kind, e.Node, "connection lost while %s ran on %s: %s", c.opts.Argv[0],
				c.location(), e.Text)
		}
		reached = time.Now()
	}
	return net.ErrClosed
}

// resume makes one attempt to reconnect.
func (c *caller) resume(ctx context.Context, stream *resume.Stream) error {
	// The request may never have arrived. If it did, its token prevents a second start.
	again := *c.request
	again.Again = true
	method, params := api.ExecRun, any(&again)
	if c.opened.Load() {
		method, params = api.ExecResume,
			&api.ExecResumption{Node: c.opts.Node, Token: c.request.Token, Received: stream.Received(),
				Forwarder: c.forwarder, Restarts: c.forwarder && c.saved != nil,
				Placed: c.saved != nil && c.saved.Progress().Placed}
	}
	conn, _, err := c.upgrade(ctx, method, params)
	if err != nil {
		return err
	}
	_ = conn.SetReadDeadline(time.Now().Add(startTimeout))
	stop := context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	in := protocol.FrameReader{R: conn}
	k, data, err := in.Next()
	switch {
	case err == nil && k == protocol.KindOpened && len(data) >= 8:
		c.opened.Store(true)
		return stream.Attach(conn, binary.BigEndian.Uint64(data))
	case err == nil && k == protocol.KindError:
		if err = resume.ErrFrame; len(data) >= 4 {
			var f *Failure
			if f, err = protocol.DecodeFailure(data); err == nil {
				err = f.Err
			}
		}
	case err == nil:
		err = resume.ErrFrame
	}
	_ = conn.Close()
	return err
}
