package vm

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
	"net"

	"golang.org/x/sys/unix"

	framing "ssi/internal/wire"
)

// stream carries frames over a stream socket as QEMU's `-netdev stream` does:
// each behind its length, 4 bytes, big-endian (QEMU net/stream.c).
type stream struct {
	conn net.Conn
	r    *bufio.Reader
	w    *bufio.Writer
}

func newStream(conn net.Conn) *stream {
	return &stream{conn: conn, r: bufio.NewReaderSize(conn, 256<<10), w: bufio.NewWriterSize(conn, 64<<10)}
}

func (s *stream) receive() ([]byte, error) { return framing.ReadFrame(s.r, frameMax) }

func (s *stream) send(frame []byte) error {
	var head [4]byte
	binary.BigEndian.PutUint32(head[:], uint32(len(frame)))
	if _, err := s.w.Write(head[:]); err != nil {
		return err
	}
	_, err := s.w.Write(frame)
	return err
}

func (s *stream) flush() error { return s.w.Flush() }

func (s *stream) Close() error { return s.conn.Close() }

// gone reports whether an error says that the process at the other end of a
// socket ended.
func gone(err error) bool {
	return errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET)
}
