package resume

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"ssi/internal/wire"
)

const (
	// HeadSize is how many bytes precede the data of a frame.
	HeadSize = 4
	// MaxData is how many bytes of data a frame has at most.
	MaxData = 128 << 10
	// Loose is the bit in the kind of frames that are not numbered.
	Loose = 0x80

	// kindConfirm tells how many bytes were received (8 bytes).
	kindConfirm = Loose
)

// ErrFrame is the error of bytes that are no frame.
var ErrFrame = errors.New("damaged frame")

// PutHead writes the header of a frame with n bytes of data to b.
func PutHead(b []byte, kind byte, n int) { binary.BigEndian.PutUint32(b, uint32(kind)<<24|uint32(n)) }

// Reader reads whole frames.
type Reader struct {
	R   io.Reader
	buf []byte
}

// Next reads one frame, with its header; it is valid until the next. io.EOF means that
// the stream ended between frames.
func (f *Reader) Next() ([]byte, error) {
	if cap(f.buf) < HeadSize {
		f.buf = make([]byte, 512)
	}
	f.buf = f.buf[:cap(f.buf)]
	n, err := wire.Tagged(MaxData).ReadHead(f.R, f.buf)
	if errors.Is(err, wire.ErrTooLong) {
		err = fmt.Errorf("%w of kind %d: %w", ErrFrame, f.buf[0], err)
	}
	if err != nil {
		return nil, err
	}
	if need := HeadSize + n; cap(f.buf) < need {
		bigger := make([]byte, need, max(need, min(4*cap(f.buf), HeadSize+MaxData)))
		copy(bigger, f.buf[:HeadSize])
		f.buf = bigger
	}
	f.buf = f.buf[:HeadSize+n]
	if _, err := wire.ReadBody(f.R, f.buf[HeadSize:], n); err != nil {
		return nil, err
	}
	return f.buf, nil
}
