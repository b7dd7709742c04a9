package wire

import (
	"bufio"
	"errors"
	"fmt"
	"io"
)

// ErrTooLong reports a frame whose body exceeds the limit. The rest of the stream cannot be read.
var ErrTooLong = errors.New("frame too long")

// Format describes frames that consist of a fixed-size header and a body. Its methods allocate only errors.
type Format struct {
	HeadSize             int
	LengthAt, LengthSize int // the offset and size of the header field that holds the length of the body
	MaxBody              int
}

// Prefixed returns the format whose header is a 4-byte length.
func Prefixed(maxBody int) Format { return Format{HeadSize: 4, LengthSize: 4, MaxBody: maxBody} }

// Tagged returns the format whose header is a 1-byte kind and a 3-byte length.
func Tagged(maxBody int) Format {
	return Format{HeadSize: 4, LengthAt: 1, LengthSize: 3, MaxBody: maxBody}
}

// Length returns the body length that a header announces, or ErrTooLong.
func (f Format) Length(head []byte) (int, error) {
	field := Reader{B: head[f.LengthAt:f.HeadSize]}
	n := field.Uint(f.LengthSize)
	if n > uint64(f.MaxBody) {
		return 0, fmt.Errorf("%w: %d bytes, at most %d are allowed", ErrTooLong, n, f.MaxBody)
	}
	return int(n), nil
}

// ReadHead reads a header into head and returns the length of the body. It returns io.EOF only between frames.
func (f Format) ReadHead(r io.Reader, head []byte) (int, error) {
	if _, err := io.ReadFull(r, head[:f.HeadSize]); err != nil {
		return 0, err
	}
	return f.Length(head)
}

// ReadBody reads a body of n bytes into buf, or into a new slice if buf lacks the capacity. It never returns io.EOF.
func ReadBody(r io.Reader, buf []byte, n int) ([]byte, error) {
	if n > cap(buf) {
		buf = make([]byte, n)
	}
	_, err := io.ReadFull(r, buf[:n])
	return buf[:n], truncated(err)
}

// PeekHead is like ReadHead, but leaves the header in r. head is valid until the next read.
func (f Format) PeekHead(r *bufio.Reader) (head []byte, n int, err error) {
	if head, err = r.Peek(f.HeadSize); err == nil {
		n, err = f.Length(head)
	} else if len(head) > 0 {
		err = truncated(err)
	}
	return head, n, err
}

// PeekBody is like ReadBody, but leaves the bytes in r, whose buffer must have room for them.
func PeekBody(r *bufio.Reader, n int) ([]byte, error) {
	b, err := r.Peek(n)
	return b, truncated(err)
}

// Peek waits for a whole frame and returns it with its header. The frame stays in r, whose buffer must have room.
func (f Format) Peek(r *bufio.Reader) ([]byte, error) {
	_, n, err := f.PeekHead(r)
	if err != nil {
		return nil, err
	}
	return PeekBody(r, f.HeadSize+n)
}

// Buffered is like Peek, but never waits. It returns nil unless r holds a whole valid frame.
func (f Format) Buffered(r *bufio.Reader) []byte {
	b, _ := r.Peek(r.Buffered()) // cannot fail
	if len(b) >= f.HeadSize {
		if n, err := f.Length(b); err == nil && f.HeadSize+n <= len(b) {
			return b[:f.HeadSize+n]
		}
	}
	return nil
}

// truncated converts an end of file inside a frame to io.ErrUnexpectedEOF.
func truncated(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// ReadFrame reads a Prefixed frame of at most limit bytes, and returns its body in a new slice.
func ReadFrame(r io.Reader, limit int) ([]byte, error) {
	f := Frames{R: r}
	return f.Next(limit)
}

// Frames reads Prefixed frames. After a read times out, the next call continues the same frame.
type Frames struct {
	R    io.Reader
	head [4]byte
	body []byte // nil: the head is not whole
	got  int    // bytes of head or body
}

// Next reads a Prefixed frame of at most limit bytes, and returns its body in a new slice.
func (f *Frames) Next(limit int) ([]byte, error) {
	if f.body == nil {
		n, err := io.ReadFull(f.R, f.head[f.got:])
		if f.got += n; f.got < len(f.head) {
			if f.got > 0 {
				err = truncated(err)
			}
			return nil, err
		}
		size, err := Prefixed(limit).Length(f.head[:])
		if err != nil {
			return nil, err
		}
		f.body, f.got = make([]byte, size), 0
	}
	n, err := io.ReadFull(f.R, f.body[f.got:])
	if f.got += n; f.got < len(f.body) {
		return nil, truncated(err)
	}
	body := f.body
	f.body, f.got = nil, 0
	return body, nil
}
