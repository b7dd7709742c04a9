package relay

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"sync"

	"google.golang.org/protobuf/proto"

	"ssi/internal/wire"
)

// A frame is a byte of its kind, three of its length, and the body.
const (
	frameAnswer  = iota + 1 // relaypb.Answer
	frameData               // a message, or a piece of a stream or of a pipe
	frameControl            // relaypb.Control
	frameEnd                // no more data follow
	frameClosed             // nor are any read

	headerSize = 4
	maxMessage = 1 << 20
	// maxDatagram is more than the kernel can allocate for one. Older nodes end the link beyond maxMessage.
	maxDatagram = 5 << 20
	// chunk is how much of a stream or a pipe is read at once, and smallSize what takes no buffer of the pool.
	chunk, smallSize = 256 << 10, 4 << 10
	// bulkSize is a read that shows that a program writes faster than its link sends.
	bulkSize = 32 << 10
)

// buffer has room for a frame.
type buffer [headerSize + maxMessage]byte

// buffers are taken only while there is something to move, so an idle link has none.
type buffers struct{ pool sync.Pool }

func (p *buffers) get() *buffer {
	if b, ok := p.pool.Get().(*buffer); ok {
		return b
	}
	return new(buffer)
}

func (p *buffers) put(b *buffer) {
	if b != nil {
		p.pool.Put(b)
	}
}

func appendHeader(b []byte, kind byte, size int) []byte {
	return binary.BigEndian.AppendUint32(b, uint32(kind)<<24|uint32(size))
}

func appendMessage(b []byte, kind byte, m proto.Message) []byte {
	b, _ = proto.MarshalOptions{}.MarshalAppend(appendHeader(b, kind, proto.Size(m)), m) // its only text is ours
	return b
}

// frames reads them.
type frames struct {
	in    *bufio.Reader
	pool  *buffers
	taken *buffer
}

func newFrames(r io.Reader, pool *buffers) *frames {
	return &frames{in: bufio.NewReaderSize(r, smallSize), pool: pool}
}

// next reads one, whose body lasts until the next call. The error is io.EOF only between two.
func (f *frames) next() (kind byte, body []byte, err error) {
	f.pool.put(f.taken)
	f.taken = nil
	header, size, err := wire.Tagged(maxDatagram).PeekHead(f.in)
	if err != nil {
		return 0, nil, err
	}
	kind = header[0]
	_, _ = f.in.Discard(headerSize) // the header is buffered
	body, err = f.body(size)
	return kind, body, err
}

// body reads the body of a frame into the cheapest buffer that has room for it.
func (f *frames) body(size int) (b []byte, err error) {
	switch {
	case size > maxMessage:
		return wire.ReadBody(f.in, nil, size)
	case size > smallSize:
		f.taken = f.pool.get()
		return wire.ReadBody(f.in, f.taken[:], size)
	}
	if b, err = wire.PeekBody(f.in, size); err == nil {
		_, err = f.in.Discard(size)
	}
	return b, err
}

// message reads one that must be of a kind.
func (f *frames) message(want byte, m proto.Message) error {
	kind, body, err := f.next()
	if err != nil {
		return err
	} else if kind != want {
		return fmt.Errorf("got a frame of kind %d, expected %d", kind, want)
	}
	return proto.Unmarshal(body, m)
}
