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
)

const (
	againFirst = 10 * time.Millisecond // between tries to go on with a command, doubled each time
	againLast  = time.Second
	// noDaemonTime is how long the node role of this machine may be away: process 1 starts
	// it anew, so that its socket takes connections meanwhile.
	noDaemonTime = 10 * time.Second
)

// keep connects this caller with its command anew each time the connection is lost, be
// it that a daemon was started anew or that the network failed, until the command cannot
// be there any more.
func (s *caller) keep(ctx context.Context, stream *resume.Stream) {
	for stream.AwaitLoss() {
		if err := s.again(ctx, stream); err != nil {
			stream.Fail(err)
			return
		}
	}
}

// again tries until the two are connected; an error is for good.
func (s *caller) again(ctx context.Context, stream *resume.Stream) error {
	began := time.Now()
	for range retry.Until(ctx, againFirst, againLast) {
		err := s.resume(ctx, stream)
		var e *errno.Error
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return net.ErrClosed
		case errors.Is(err, resume.ErrLost):
			return lost(errno.Unavailable, 0, "some input of %s was lost with the daemon of this node", s.o.Argv[0])
		case !errors.As(err, &e): // a connection that ended again
		case e.Op == api.OpConnect && time.Since(began) > noDaemonTime:
			return s.lost(err)
		case slices.Contains([]errno.Kind{errno.NotFound, errno.Fenced, errno.Invalid, errno.Permission}, e.Kind):
			return lost(e.Kind, e.Node, "lost while %s ran on node %s: %s", s.o.Argv[0], s.where(), e.Text)
		}
	}
	return net.ErrClosed
}

// resume tries once.
func (s *caller) resume(ctx context.Context, stream *resume.Stream) error {
	// nobody may have heard of the command; who has does not begin it twice
	method, params := api.ExecRun, any(s.request)
	if s.opened.Load() {
		method, params = api.ExecResume,
			&api.ExecResumption{Node: s.o.Node, Token: s.request.Token, Received: stream.Received(), Heir: s.heir}
	}
	conn, _, err := s.ask(ctx, method, params)
	if err != nil {
		return err
	}
	_ = conn.SetReadDeadline(time.Now().Add(startTime))
	stop := context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	in := frameReader{r: conn}
	k, data, err := in.next()
	switch {
	case err == nil && k == kindOpened && len(data) >= 8:
		s.opened.Store(true)
		return stream.Attach(conn, binary.BigEndian.Uint64(data))
	case err == nil && k == kindError:
		if err = resume.ErrFrame; len(data) >= 4 {
			var f *Failure
			if f, err = decodeFailure(data); err == nil {
				err = f.Err
			}
		}
	case err == nil:
		err = resume.ErrFrame
	}
	_ = conn.Close()
	return err
}
