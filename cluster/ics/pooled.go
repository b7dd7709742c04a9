package ics

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"ssi/internal/errno"
)

// A pooled stream is a sequence of records: one byte of kind, three of length, and the data. Each side ends it with
// recordClose or recordAbort. When both have, the connection is ready for the next hello.
const (
	recordData  = iota + 1
	recordEOF   // CloseWrite
	recordClose // implies recordEOF
	recordAbort

	recordHead = 4
	maxRecord  = 1<<24 - 1
	// joinedData is how much data is copied behind a record's head, so that a short message is one TLS record.
	joinedData = 2 << 10
)

const (
	// closeTime bounds the write of Close, as in crypto/tls.
	closeTime = 5 * time.Second
	// After the end of a stream, its connection is closed unless the peer ends it too within drainTime and drainBytes.
	drainTime, drainBytes = time.Second, 64 << 10
)

// pooledStream is a Stream that leaves its connection open for another one.
type pooledStream struct {
	c       *conn
	service *service // when the stream began
	reuse   func()   // takes over c; it may block

	mu    sync.Mutex // orders changes of the deadlines with the end
	ended atomic.Bool

	rmu sync.Mutex
	in  recordReader

	wmu     sync.Mutex
	out     []byte
	sentEOF bool
	torn    bool // a write has failed, possibly within a record
}

func newPooledStream(c *conn, reuse func()) *pooledStream {
	return &pooledStream{c: c, service: c.t.service.Load(), reuse: reuse, in: recordReader{r: c.Conn}}
}

// recordReader returns the data of one stream. It can continue after any error of r that is temporary.
type recordReader struct {
	r       io.Reader
	head    [recordHead]byte
	headLen int
	left    int         // bytes of the current record
	err     error       // follows the data
	final   atomic.Bool // the peer sends and reads nothing more
}

var errRecord = errors.New("protocol violation: malformed record")

func (r *recordReader) Read(b []byte) (int, error) {
	for r.left == 0 && r.err == nil {
		if err := r.readHead(); err != nil {
			return 0, err
		}
	}
	if r.left == 0 {
		return 0, r.err
	}
	n, err := r.r.Read(b[:min(len(b), r.left)])
	r.left -= n
	return n, unexpectedEOF(err)
}

func (r *recordReader) readHead() error {
	n, err := io.ReadFull(r.r, r.head[r.headLen:])
	if r.headLen = (r.headLen + n) % recordHead; err != nil {
		return unexpectedEOF(err)
	}
	kind, size := r.head[0], int(binary.BigEndian.Uint32(r.head[:])&maxRecord)
	switch {
	case kind == recordData && r.err == nil:
		r.left = size
	case size != 0 || kind < recordEOF || kind > recordAbort:
		r.err = errRecord
		return errRecord
	case r.err != nil:
	case kind == recordAbort:
		r.err = errCut
	default:
		r.err = io.EOF
	}
	r.final.Store(kind == recordClose || kind == recordAbort)
	return nil
}

// drain discards the rest of the stream, and reports whether it ended within limit bytes.
func (r *recordReader) drain(limit int) bool {
	for !r.final.Load() {
		if limit -= recordHead + r.left; limit < 0 || errors.Is(r.err, errRecord) {
			return false
		}
		if _, err := io.CopyN(io.Discard, r.r, int64(r.left)); err != nil {
			return false
		}
		if r.left = 0; r.readHead() != nil {
			return false
		}
	}
	return true
}

// unexpectedEOF keeps the end of the connection from looking like the end of the stream.
func unexpectedEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return errCut
	}
	return err
}

func (s *pooledStream) Read(b []byte) (n int, err error) {
	s.rmu.Lock()
	defer s.rmu.Unlock()
	if s.ended.Load() {
		return 0, net.ErrClosed
	}
	if n, err = s.c.readFrom(&s.in, b); err != nil && s.ended.Load() {
		return n, net.ErrClosed
	}
	return n, s.c.explain(err)
}

func (s *pooledStream) Write(b []byte) (done int, err error) {
	s.wmu.Lock()
	defer s.wmu.Unlock()
	switch {
	case s.ended.Load() || s.sentEOF:
		return 0, net.ErrClosed
	case s.in.final.Load():
		return 0, errno.New(errno.Unavailable, "", s.c.peer, "connection lost: %w", syscall.EPIPE)
	}
	for done < len(b) {
		data := b[done:min(len(b), done+maxRecord)]
		if err := s.writeRecord(recordData, data); err != nil {
			return done, err
		}
		done += len(data)
	}
	return done, nil
}

// writeRecord sends one record. s.wmu must be held.
func (s *pooledStream) writeRecord(kind byte, data []byte) (err error) {
	if s.torn {
		return s.c.explain(errCut)
	}
	joined := min(len(data), joinedData)
	s.out = append(binary.BigEndian.AppendUint32(s.out[:0], uint32(kind)<<24|uint32(len(data))), data[:joined]...)
	if joined == len(data) {
		_, err = s.c.Write(s.out)
	} else {
		s.c.sock.setGather(true) // until the next Write
		if _, err = s.c.Conn.Write(s.out); err == nil {
			_, err = s.c.write(data[joined:])
		}
		err = s.c.explain(err)
	}
	s.torn = err != nil
	return err
}

// CloseWrite implements Stream.
func (s *pooledStream) CloseWrite() error {
	s.wmu.Lock()
	defer s.wmu.Unlock()
	if s.ended.Load() {
		return net.ErrClosed
	} else if s.sentEOF {
		return nil
	}
	s.sentEOF = true
	_ = s.c.SetWriteDeadline(time.Now().Add(closeTime)) // the write fails too
	return s.writeRecord(recordEOF, nil)
}

// Close returns when the kernel has the end of the stream.
func (s *pooledStream) Close() error {
	if !s.end() {
		return nil
	}
	err := s.writeFinal(recordClose)
	if err != nil || !s.c.t.spawn(s.finish) {
		s.c.abort(nil)
	}
	return err
}

// abort never blocks.
func (s *pooledStream) abort() {
	if s.end() && !s.c.t.spawn(func() {
		if s.writeFinal(recordAbort) == nil {
			s.finish()
		} else {
			s.c.abort(nil)
		}
	}) {
		s.c.abort(nil)
	}
}

// end wakes the reader and the writer of the stream. It returns false if the stream had ended, or if a write was in
// progress, which ends the connection.
func (s *pooledStream) end() bool {
	s.mu.Lock()
	first := !s.ended.Swap(true)
	if first {
		_ = s.c.SetReadDeadline(time.Unix(1, 0)) // reads of a dead descriptor fail by themselves
	}
	s.mu.Unlock()
	if !first {
		return false
	}
	if !s.wmu.TryLock() {
		s.c.abort(net.ErrClosed)
		return false
	}
	s.wmu.Unlock()
	s.c.disown()
	return true
}

func (s *pooledStream) writeFinal(kind byte) error {
	s.wmu.Lock()
	defer s.wmu.Unlock()
	_ = s.c.SetWriteDeadline(time.Now().Add(closeTime)) // the write fails too
	return s.writeRecord(kind, nil)
}

// finish waits for the peer's end of the stream, and passes the connection on. A connection that has seen an outage
// is not reused, because SurviveOutages may have changed it.
func (s *pooledStream) finish() {
	s.rmu.Lock()
	_ = s.c.SetReadDeadline(time.Now().Add(drainTime)) // the read fails too
	s.in.r = readerFunc(s.c.read)
	free := s.in.drain(drainBytes)
	s.rmu.Unlock()
	if free && s.service == s.c.t.service.Load() && s.c.SetDeadline(time.Time{}) == nil {
		s.reuse()
	} else {
		s.c.abort(nil)
	}
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }

// whileOpen calls f unless the connection may belong to another stream.
func (s *pooledStream) whileOpen(f func() error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended.Load() {
		return net.ErrClosed
	}
	return f()
}

func (s *pooledStream) SetDeadline(t time.Time) error {
	return s.whileOpen(func() error { return s.c.SetDeadline(t) })
}

func (s *pooledStream) SetReadDeadline(t time.Time) error {
	return s.whileOpen(func() error { return s.c.SetReadDeadline(t) })
}

func (s *pooledStream) SetWriteDeadline(t time.Time) error {
	return s.whileOpen(func() error { return s.c.SetWriteDeadline(t) })
}

func (s *pooledStream) LocalAddr() net.Addr  { return s.c.LocalAddr() }
func (s *pooledStream) RemoteAddr() net.Addr { return s.c.RemoteAddr() }

// withConn calls f with the connection below a stream that is open.
func withConn(s Stream, f func(*conn)) {
	switch s := s.(type) {
	case *conn:
		f(s)
	case *pooledStream:
		_ = s.whileOpen(func() error {
			f(s.c)
			return nil
		})
	}
}
