// Package pull transfers a snapshot in frames. The receiver requests each frame by sending one byte, so no data
// queues in the network behind a slow receiver, and a long silence means that the connection is dead.
//
// A frame has a four-byte length, a one-byte kind and a payload: data, nothing (end of stream), or the sender's
// error. End and error frames may arrive without a request.
//
// A Sender has one goroutine, which End waits for. There are no locks. Limits: MaxData, writeTime, frameTime. A
// Sender waits for a request until its context is canceled.
//
// The package must never treat a closed connection as the end of the data.
package pull

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"ssi/internal/wire"
)

const (
	// MaxData is how many bytes a frame has.
	MaxData = 1 << 20

	headSize  = 5
	writeTime = time.Minute
	lastTime  = time.Second // for a write of a sender that gives up
	frameTime = 10 * time.Minute
)

// The kinds of frames.
const (
	kindData = iota + 1
	kindEnd
	kindError
)

// ErrLost is the error of a connection that has ended too soon.
var ErrLost = errors.New("the connection is lost")

// Sender sends frames.
type Sender struct {
	ctx  context.Context
	conn net.Conn
	asks chan struct{} // closed when the receiver is gone
	stop func() bool
}

// NewSender takes a connection over, until End. It ends ctx by cancel when the receiver is gone.
func NewSender(ctx context.Context, cancel context.CancelCauseFunc, conn net.Conn) *Sender {
	s := &Sender{ctx: ctx, conn: conn, asks: make(chan struct{}, 1)}
	s.stop = context.AfterFunc(ctx, func() { _ = conn.SetWriteDeadline(time.Now().Add(lastTime)) })
	go func() {
		defer close(s.asks)
		defer cancel(ErrLost)
		for b := make([]byte, 1); ; s.asks <- struct{}{} {
			if _, err := io.ReadFull(conn, b); err != nil || len(s.asks) > 0 {
				return
			}
		}
	}()
	return s
}

// Step waits until a frame is asked for, calls do, and answers with an empty one.
func (s *Sender) Step(do func() error) error {
	err := s.asked()
	if err == nil {
		err = do()
	}
	if err == nil {
		err = s.send(kindData, nil)
	}
	return err
}

func (s *Sender) asked() error {
	select {
	case <-s.asks:
	case <-s.ctx.Done():
	}
	return context.Cause(s.ctx)
}

// Write sends data.
func (s *Sender) Write(b []byte) (n int, err error) {
	for n < len(b) {
		part := b[n:min(n+MaxData, len(b))]
		if err = s.asked(); err == nil {
			err = s.send(kindData, part)
		}
		if err != nil {
			return n, err
		}
		n += len(part)
	}
	return n, nil
}

func (s *Sender) send(kind byte, b []byte) error {
	if _ = s.conn.SetWriteDeadline(time.Now().Add(writeTime)); s.ctx.Err() != nil {
		_ = s.conn.SetWriteDeadline(time.Now().Add(lastTime))
	}
	frame := net.Buffers{append(binary.BigEndian.AppendUint32(nil, uint32(len(b))), kind), b}
	_, err := frame.WriteTo(s.conn)
	if err != nil {
		_ = s.conn.Close() // nothing may follow half a frame
	}
	return err
}

// End tells the receiver that it has all, or why not, and closes the connection.
func (s *Sender) End(why error) {
	defer s.stop()
	if why == nil {
		_ = s.send(kindEnd, nil) // else the receiver has ErrLost
	} else {
		_ = s.send(kindError, fmt.Appendf(nil, "%.1000s", why))
	}
	// A request that is not read would have the kernel reset the connection, and drop what it has not sent yet.
	_ = s.conn.SetReadDeadline(time.Now().Add(lastTime))
	for range s.asks {
	}
	_ = s.conn.Close()
}

// Receiver receives frames.
type Receiver struct {
	Conn net.Conn
	buf  []byte
}

// Ask asks for a frame. If that fails, so does Next, unless the sender has left a last word.
func (r *Receiver) Ask() { _, _ = r.Conn.Write([]byte{0}) }

// Next waits for the frame that was asked for. It is valid until the next call. At the end the error is io.EOF.
func (r *Receiver) Next() ([]byte, error) {
	_ = r.Conn.SetReadDeadline(time.Now().Add(frameTime))
	var head [headSize]byte
	size, err := wire.Format{HeadSize: headSize, LengthSize: 4, MaxBody: MaxData}.ReadHead(r.Conn, head[:])
	if err != nil {
		return nil, ErrLost
	}
	switch r.buf, err = wire.ReadBody(r.Conn, r.buf, size); {
	case err != nil:
	case head[4] == kindData:
		return r.buf, nil
	case head[4] == kindEnd:
		return nil, io.EOF
	case head[4] == kindError:
		return nil, errors.New(string(r.buf))
	}
	return nil, ErrLost
}

// WriteTo writes all data to w.
func (r *Receiver) WriteTo(w io.Writer) (n int64, err error) {
	for {
		r.Ask()
		b, err := r.Next()
		if errors.Is(err, io.EOF) {
			return n, nil
		}
		if err == nil {
			_, err = w.Write(b)
		}
		if err != nil {
			return n, err
		}
		n += int64(len(b))
	}
}
