package rpc

import (
	"encoding/binary"
	"math"
)

// Preview is the start of a request that has not been received yet. It is valid until the next call of Receive. The
// zero Preview stands for no request.
type Preview struct {
	Op        Op
	file, dir []byte
}

// Preview returns the start of the next request other than Release, if that is buffered. It is for the goroutine that
// receives.
func (c *Conn) Preview() Preview {
	const head = 4
	b, _ := c.reader.Peek(c.reader.Buffered()) // cannot fail
	for len(b) >= head {
		end := min(uint64(len(b)), head+uint64(binary.BigEndian.Uint32(b)))
		if p := preview(b[head:end]); p.Op != Release {
			return p
		}
		b = b[end:]
	}
	return Preview{}
}

// preview decodes the start of a request.
func preview(b []byte) Preview {
	in := decoder(b).in
	p := Preview{Op: Op(in.Uvarint(math.MaxUint8))}
	in.Uvarint(math.MaxUint64) // Tag
	p.file = in.Take(in.Count(1, maxText))
	if p.dir = in.Take(in.Count(1, maxText)); in.Bad {
		return Preview{}
	}
	return p
}

// Changes reports whether the request is a change whose File or Dir is h.
func (p Preview) Changes(h Handle) bool {
	return p.Op.Changes() && h != "" && (string(p.file) == h || string(p.dir) == h)
}
