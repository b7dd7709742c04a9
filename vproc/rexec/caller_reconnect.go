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
	reconnectMinDelay = 10 * time.Millisecond // between tries to go on with a command, doubled each time
	reconnectMaxDelay = time.Second
	// noDaemonTime is how long the node role of this machine may be away: process 1 starts
	// it anew, so that its socket takes connections meanwhile.
	noDaemonTimeout = 10 * time.Second
)

// keep connects this caller with its command anew each time the connection is lost, be
// it that a daemon was started anew or that the network failed, until the command cannot
// be there any more.
func (c *caller) keepConnected(ctx context.Context, stream *resume.Stream) {
	for stream.AwaitLoss() {
		if err := c.reconnect(ctx, stream); err != nil {
			stream.Fail(err)
			return
		}
	}
}

// again tries until the two are connected; an error is for good.
func (c *caller) reconnect(ctx context.Context, stream *resume.Stream) error {
	began := time.Now()
	for range retry.Until(ctx, reconnectMinDelay, reconnectMaxDelay) {
		err := c.resume(ctx, stream)
		var e *errno.Error
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return net.ErrClosed
		case errors.Is(err, resume.ErrLost):
			return protocol.Failf(errno.Unavailable, 0, "some input of %s was lost with the daemon of this node", c.opts.Argv[0])
		case !errors.As(err, &e): // a connection that ended again
		case e.Op == api.OpConnect && time.Since(began) > noDaemonTimeout:
			return c.connectionError(err)
		case slices.Contains([]errno.Kind{errno.NotFound, errno.Fenced, errno.Invalid, errno.Permission}, e.Kind):
			return protocol.Failf(e.Kind, e.Node, "lost while %s ran on node %s: %s", c.opts.Argv[0], c.nodeName(), e.Text)
		}
	}
	return net.ErrClosed
}

// resume tries once.
func (c *caller) resume(ctx context.Context, stream *resume.Stream) error {
	// nobody may have heard of the command; who has does not begin it twice
	method, params := api.ExecRun, any(c.request)
	if c.opened.Load() {
		method, params = api.ExecResume,
			&api.ExecResumption{Node: c.opts.Node, Token: c.request.Token, Received: stream.Received(), Heir: c.forwarder}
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
