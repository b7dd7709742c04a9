package rexec

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"math"
	"net"
	"sync"
	"time"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/wire"
	"ssi/vproc/rexec/protocol"
)

// Kinds of bulk streams.
const (
	// Streams carries one command after another. A command outlives its stream, and can be resumed on another.
	Streams = "rexec.streams"
	// Bulk carries a single command, which ends with the stream. The first version of ssi uses it.
	Bulk = "rexec"
	// Callers carries a protocol.CallerQuery.
	Callers = "rexec.callers"
)

// forward is the handler that passes another node's stream to rexecd.
type forward struct{ conn net.Conn }

// fail ends the stream after a grace period, in which rexecd can send the reason to the caller.
func (f *forward) fail(*Failure) { _ = f.conn.SetDeadline(time.Now().Add(protocol.GraceTimeout)) }

// HandleStreams serves a stream of kind Streams until its node closes it.
func (s *Server) HandleStreams(ctx context.Context, from id.Node, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	for {
		var head [protocol.HeadSize]byte
		size, err := wire.Tagged(math.MaxInt).ReadHead(conn, head[:]) // rexecd enforces the limit
		if err != nil {
			return
		}
		rest := int64(size)
		if protocol.Kind(head[0]) == protocol.KindGone|protocol.Loose { // a late frame for the previous command
			if _, err := io.CopyN(io.Discard, conn, rest); err != nil {
				return
			}
			continue
		}
		if !s.forward(ctx, from, conn, head[:], rest, true) {
			return
		}
	}
}

// HandleBulk serves a stream of kind Bulk.
func (s *Server) HandleBulk(ctx context.Context, from id.Node, header []byte, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	head := binary.BigEndian.AppendUint32(nil, uint32(len(header)))
	rest := int64(0)
	if len(header) == 0 {
		_ = conn.SetReadDeadline(time.Now().Add(protocol.OpenTimeout))
		size, err := wire.Prefixed(math.MaxInt).ReadHead(conn, head) // rexecd enforces the limit
		if err != nil {
			return
		}
		rest = int64(size)
	}
	s.forward(ctx, from, conn, append(head, header...), rest, false)
}

// forward serves one command, whose opening begins with head and has rest more bytes. It
// reports whether conn may serve another one.
func (s *Server) forward(ctx context.Context, from id.Node, conn net.Conn, head []byte, rest int64, again bool) bool {
	f := &forward{conn}
	if r := s.enter(ctx, f, from, &s.streams); r != nil {
		return protocol.Refuse(conn, r)
	}
	if begins := head[0] == 0; begins && s.c.Drained != nil {
		if cause := s.c.Drained(); cause != "" {
			s.leave(f, &s.streams)
			return protocol.Refuse(conn, protocol.Failf(errno.Unavailable, s.c.Node, "%s", cause))
		}
	}
	defer s.leave(f, &s.streams)
	command, err := s.daemon.openDaemon(from)
	if err == nil {
		_ = conn.SetReadDeadline(time.Now().Add(protocol.OpenTimeout))
		err = copyOpening(command, conn, head, rest)
	}
	if err != nil {
		if command != nil {
			_ = command.Close()
		}
		return protocol.Refuse(conn,
			protocol.Failf(errno.Unavailable, s.c.Node, "rexecd is not responding: %w", err))
	}
	defer func() { _ = command.Close() }()
	_ = conn.SetReadDeadline(time.Time{})
	var g sync.WaitGroup
	free := false
	g.Go(func() {
		_ = copyFrames(conn, command)
		if again {
			_, err := conn.Write(protocol.Frame(protocol.KindStreamFree | protocol.Loose))
			free = err == nil
		} else {
			_ = conn.Close()
		}
	})
	err = toCommand(command, conn)
	if err != nil { // after KindCallerClosed, the command would close by itself
		_ = command.Close()
	}
	g.Wait()
	return err == nil && free
}

// copyOpening sends head and then rest bytes from conn, usually with one write.
func copyOpening(command, conn net.Conn, head []byte, rest int64) error {
	b := append(head[:len(head):len(head)], make([]byte, min(rest, maxHeader))...)
	if _, err := io.ReadFull(conn, b[len(head):]); err != nil {
		return err
	}
	if _, err := command.Write(b); err != nil || rest <= maxHeader {
		return err
	}
	_, err := io.CopyN(command, conn, rest-maxHeader)
	return err
}

// toCommand copies frames to a command until its caller has closed.
func toCommand(command, conn net.Conn) error {
	in := protocol.FrameReader{R: conn}
	for {
		k, _, err := in.Next()
		if err != nil {
			return err
		}
		_, _ = command.Write(in.Whole()) // KindStreamFree reports a command that has ended
		if k == protocol.KindCallerClosed {
			return nil
		}
	}
}

// copyFrames copies whole frames from one connection to another. Small frames that have arrived together, like those
// that report an exit, leave together.
func copyFrames(to io.Writer, from io.Reader) error {
	const batchSize = 512
	buffered := bufio.NewReaderSize(from, batchSize)
	in, batch := protocol.FrameReader{R: buffered}, []byte(nil)
	for {
		_, _, err := in.Next()
		switch {
		case err != nil:
		case len(in.Whole()) <= batchSize && hasFrame(buffered):
			batch = append(batch, in.Whole()...)
		case batch == nil:
			_, err = to.Write(in.Whole())
		default:
			_, err = to.Write(append(batch, in.Whole()...))
			batch = nil
		}
		if err != nil {
			return err
		}
	}
}

// hasFrame reports whether a valid frame can be read without waiting.
func hasFrame(r *bufio.Reader) bool {
	b, _ := r.Peek(r.Buffered()) // cannot fail
	if len(b) < protocol.HeadSize {
		return false
	}
	_, err := protocol.ValidKind(b)
	return err == nil && int(binary.BigEndian.Uint32(b)&0xffffff) <= len(b)-protocol.HeadSize
}
