package resume

// backlog is the bytes of a stream that the other side has not confirmed.
type backlog struct {
	ring []byte // its length is a power of two
	from uint64 // where in the stream the first byte is that is kept
	to   uint64 // and the end of the last
}

// firstRing is the size of the first ring in bytes: most streams carry little.
const firstRing = 1 << 10

func (b *backlog) size() int { return int(b.to - b.from) }

// put adds bytes to the end.
func (b *backlog) put(p []byte) {
	if need := b.size() + len(p); need > len(b.ring) {
		size := max(firstRing, len(b.ring))
		for size < need {
			size *= 2
		}
		b.moveTo(make([]byte, size))
	}
	place(b.ring, b.to, p)
	b.to += uint64(len(p))
}

// moveTo copies the data to a new ring.
func (b *backlog) moveTo(ring []byte) {
	old, rest := b.all()
	place(ring, b.from, old)
	place(ring, b.from+uint64(len(old)), rest)
	b.ring = ring
}

// place writes p to where it is in the ring.
func place(ring []byte, at uint64, p []byte) {
	if len(p) == 0 {
		return
	}
	i := int(at & uint64(len(ring)-1))
	copy(ring, p[copy(ring[i:], p):])
}

// drop forgets what comes before the place to; false means that this is none of what
// is kept.
func (b *backlog) drop(to uint64) bool {
	if to < b.from || to > b.to {
		return false
	}
	b.from = to
	return true
}

// all is what is kept, in two parts.
func (b *backlog) all() (first, rest []byte) {
	if b.size() == 0 {
		return nil, nil
	}
	mask := uint64(len(b.ring) - 1)
	i, j := int(b.from&mask), int(b.to&mask)
	if i < j {
		return b.ring[i:j], nil
	}
	return b.ring[i:], b.ring[:j]
}
