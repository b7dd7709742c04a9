package resume

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"
)

// Window is how many bytes one side sends before the other has confirmed the first of
// them. A confirmation is due for each quarter of it.
const Window = 1 << 20

// ErrLost is the error of a stream whose two sides do not fit together any more.
var ErrLost = errors.New("the other side has lost a part of the stream")

// Stream is one side of a stream of frames.
type Stream struct {
	in Reader // of Next

	wmu sync.Mutex // one frame at a time

	mu         sync.Mutex
	conn       net.Conn      // nil: none
	lostAt     time.Time     // when the last one was lost
	change     chan struct{} // closed when something of this changes; nil: nobody waits
	sent       backlog
	recorder   Recorder // may be nil
	heir       bool     // no connection yet: what was sent is known by the other side only
	received   uint64   // bytes of numbered frames that Next returned
	confirmed  uint64   // of these, what the other side was told of
	confirming bool     // the goroutine of confirm runs, or is about to
	patience   patience
	writeLimit time.Time
	overdue    *time.Timer // wakes a Write that waits, at writeLimit; nil: none was set
	err        error       // of everything, once the stream has ended
	wg         sync.WaitGroup
}

// Inherit makes a stream that goes on for one of another process, which has got that many
// bytes. What that one sent and has not arrived is lost.
func Inherit(received uint64) *Stream {
	return &Stream{heir: true, received: received, confirmed: received}
}

// patience is a deadline for reads, which does not count while there is no connection,
// unless it had passed when it was set.
type patience struct {
	at    time.Time
	after time.Duration // it was so far away when it was set
}

func (p patience) none() bool { return !p.at.IsZero() && p.after <= 0 }

// anew is the deadline for a new connection.
func (p patience) anew() time.Time {
	if p.at.IsZero() {
		return p.at
	}
	return time.Now().Add(p.after)
}

// changed wakes all who wait; mu is held.
func (s *Stream) changed() {
	if s.change != nil {
		close(s.change)
		s.change = nil
	}
}

// await waits for the next change; mu is held, but not meanwhile.
func (s *Stream) await() {
	if s.change == nil {
		s.change = make(chan struct{})
	}
	c := s.change
	s.mu.Unlock()
	<-c
	s.mu.Lock()
}

// Attach goes on over conn, which the stream closes in the end. The other side has
// received that many bytes, and was told what Received says since the last Detach. With
// ErrLost the two do not fit together, and the stream is as it was before.
func (s *Stream) Attach(conn net.Conn, received uint64) error {
	s.Detach()
	s.wmu.Lock()
	defer s.wmu.Unlock()
	s.mu.Lock()
	err := s.err
	if s.heir {
		s.heir, s.sent.from, s.sent.to = false, received, received
	}
	if err == nil && !s.sent.drop(received) {
		err = fmt.Errorf("%w: it has received %d bytes, but only bytes %d to %d are buffered", ErrLost, received,
			s.sent.from, s.sent.to)
	}
	if err != nil {
		s.mu.Unlock()
		_ = conn.Close()
		return err
	}
	_ = conn.SetReadDeadline(s.patience.anew())
	_ = conn.SetWriteDeadline(s.writeLimit)
	s.conn, s.confirmed = conn, s.received
	first, rest := s.sent.all() // nobody writes to the ring meanwhile: wmu is held
	s.changed()
	s.mu.Unlock()
	for _, b := range [][]byte{first, rest} {
		if len(b) == 0 {
			continue
		}
		if _, err := conn.Write(b); err != nil {
			s.lose(conn)
			return nil // the next connection gets it
		}
	}
	return nil
}

// Outdated reports whether the other side has already confirmed more than received bytes.
func (s *Stream) Outdated(received uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return received < s.sent.from
}

// Detach gives the connection up, if there is one. After that Received is what it is
// until the next is attached.
func (s *Stream) Detach() {
	s.mu.Lock()
	conn := s.conn
	s.mu.Unlock()
	s.lose(conn)
}

// lose gives conn up, if it is still the one.
func (s *Stream) lose(conn net.Conn) {
	if conn == nil {
		return
	}
	_ = conn.Close() // which ends a write that holds wmu
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conn == conn {
		s.conn, s.lostAt = nil, time.Now()
		s.changed()
	}
}

// Received is how many bytes of the stream this side has got.
func (s *Stream) Received() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.received
}

// Lost reports whether a live stream lacks a connection, and since when. If it never had one, the time counts from the
// first call.
func (s *Stream) Lost() (since time.Time, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lostAt.IsZero() {
		s.lostAt = time.Now()
	}
	return s.lostAt, s.conn == nil && s.err == nil
}

// AwaitLoss waits until there is no connection, and reports whether the stream still
// lives.
func (s *Stream) AwaitLoss() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.err == nil && s.conn != nil {
		s.await()
	}
	return s.err == nil
}

// Write sends one whole numbered frame, over this connection or a later one. It waits
// while too much is not confirmed.
func (s *Stream) Write(frame []byte) (int, error) {
	if err := s.begin(len(frame)); err != nil {
		return 0, err
	}
	defer s.wmu.Unlock()
	if s.sent.put(frame); s.recorder != nil {
		s.recorder.Sent(frame)
	}
	conn := s.conn
	s.mu.Unlock()
	if conn == nil {
		return len(frame), nil
	}
	if _, err := conn.Write(frame); errors.Is(err, os.ErrDeadlineExceeded) {
		return 0, err
	} else if err != nil {
		s.lose(conn)
	}
	return len(frame), nil
}

// begin waits until n bytes more may be sent; without an error wmu and mu are held then.
func (s *Stream) begin(n int) error {
	for {
		s.wmu.Lock()
		s.mu.Lock()
		err := s.err
		if err == nil && !s.writeLimit.IsZero() && !time.Now().Before(s.writeLimit) {
			err = os.ErrDeadlineExceeded
		}
		if err == nil && (s.sent.size() == 0 || s.sent.size()+n <= Window) {
			return nil
		}
		s.wmu.Unlock() // both sides may have to confirm something before either goes on
		if err == nil {
			s.await()
		}
		s.mu.Unlock()
		if err != nil {
			return err
		}
	}
}

// Next is the next frame, with its header, valid until the one after it. It waits for a
// connection if there is none.
func (s *Stream) Next() ([]byte, error) {
	for {
		conn, err := s.attached()
		if err != nil {
			return nil, err
		}
		if s.in.R != conn {
			s.in.R = conn
		}
		f, err := s.in.Next()
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, ErrFrame):
			return nil, err
		case err != nil:
			s.lose(conn)
		case f[0] == kindConfirm && len(f) == HeadSize+8:
			if err := s.release(conn, binary.BigEndian.Uint64(f[HeadSize:])); err != nil {
				return nil, err
			}
		case f[0]&Loose != 0 || s.count(conn, f):
			return f, nil
		}
	}
}

// attached waits for a connection.
func (s *Stream) attached() (net.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.err == nil && s.conn == nil && !s.patience.none() {
		s.await()
	}
	switch {
	case s.err != nil:
		return nil, s.err
	case s.conn == nil:
		return nil, os.ErrDeadlineExceeded
	}
	return s.conn, nil
}

// release forgets what the other side has confirmed over conn. If that was given up meanwhile, the next one may have
// begun with more.
func (s *Stream) release(conn net.Conn, received uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conn != conn {
		return nil
	}
	if !s.sent.drop(received) {
		return fmt.Errorf("%w: %d bytes are confirmed, but only bytes %d to %d are buffered", ErrFrame, received,
			s.sent.from, s.sent.to)
	}
	s.changed()
	return nil
}

// count records a frame that was received over conn. It returns false if conn has been detached, because the other
// side then sends the frame again.
func (s *Stream) count(conn net.Conn, frame []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conn != conn {
		return false
	}
	if s.received += uint64(len(frame)); s.recorder != nil {
		s.recorder.Received(frame)
	}
	if s.received-s.confirmed >= Window/4 && !s.confirming {
		s.confirming = true
		s.wg.Go(s.confirm)
	}
	return true
}

// confirm tells the other side what was received.
func (s *Stream) confirm() {
	s.wmu.Lock()
	defer s.wmu.Unlock()
	s.mu.Lock()
	conn := s.conn
	s.confirmed, s.confirming = s.received, false
	f := make([]byte, HeadSize, HeadSize+8)
	PutHead(f, kindConfirm, 8)
	f = binary.BigEndian.AppendUint64(f, s.received)
	s.mu.Unlock()
	if conn == nil {
		return // the next connection begins with it
	}
	if _, err := conn.Write(f); err != nil {
		s.lose(conn)
	}
}

// SetReadDeadline is that of Next. A new connection has as much time as was left when it
// was set.
func (s *Stream) SetReadDeadline(t time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.patience = patience{t, time.Until(t)}
	s.changed()
	if s.conn == nil {
		return nil
	}
	return s.conn.SetReadDeadline(t)
}

// SetWriteDeadline is that of Write, also of one that waits. The stream is of no use
// after it.
func (s *Stream) SetWriteDeadline(t time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writeLimit = t
	if s.overdue != nil {
		s.overdue.Stop()
	}
	if !t.IsZero() {
		s.overdue = time.AfterFunc(time.Until(t), func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.changed()
		})
	}
	if s.conn == nil {
		return nil
	}
	return s.conn.SetWriteDeadline(t)
}

// end makes all fail with err; mu is held.
func (s *Stream) end(err error) {
	if s.err == nil {
		s.err = err
	}
	if s.overdue != nil {
		s.overdue.Stop()
	}
	s.changed()
}

// Fail ends the stream: Next and Write return err.
func (s *Stream) Fail(err error) {
	s.mu.Lock()
	s.end(err)
	conn := s.conn
	s.mu.Unlock()
	s.lose(conn)
}

// Close ends the stream and waits.
func (s *Stream) Close() error {
	s.Fail(net.ErrClosed)
	s.wg.Wait()
	return nil
}
