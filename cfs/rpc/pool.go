package rpc

import "sync"

// Pool has memory for large messages: new memory costs more than reading into it does.
type Pool struct{ free sync.Pool }

// Get is so many bytes, a frame at most, with any content.
func (p *Pool) Get(size int) []byte {
	if size <= batchSize/4 {
		return make([]byte, size)
	}
	if b, ok := p.free.Get().(*[maxFrame]byte); ok {
		return b[:size]
	}
	return make([]byte, size, maxFrame)
}

// Put takes back what Get has given.
func (p *Pool) Put(b []byte) {
	if cap(b) == maxFrame {
		p.free.Put((*[maxFrame]byte)(b[:maxFrame]))
	}
}
