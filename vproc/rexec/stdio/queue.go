package stdio

import "sync"

// Queue holds input that has been received but not yet written. Its limit includes the data being written.
type Queue struct {
	mu     sync.Mutex
	change sync.Cond
	data   []byte
	spare  []byte // the buffer that take returned last
	used   int    // bytes in data and being written
	limit  int
	ended  bool
	closed bool
}

func newQueue(limit int) *Queue {
	q := &Queue{limit: limit}
	q.change.L = &q.mu
	return q
}

// Put adds a copy of b; false means that the caller exceeds its credit.
func (q *Queue) Put(b []byte) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.used+len(b) > q.limit {
		return false
	}
	if !q.ended {
		q.used += len(b)
		q.data = append(q.data, b...)
		q.change.Signal()
	}
	return true
}

// take waits for data and removes it; end means that nothing follows. The data
// is valid until the next take. ok is false after close.
func (q *Queue) take() (data []byte, end, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.data) == 0 && !q.ended && !q.closed {
		q.change.Wait()
	}
	if q.closed {
		return nil, false, false
	}
	data, q.data = q.data, q.spare[:0]
	q.spare = data
	return data, q.ended, true
}

// remaining returns the queued data, and whether EOF follows it.
func (q *Queue) remaining() (data []byte, end bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.data, q.ended
}

// empty reports whether all data has been written.
func (q *Queue) empty() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.used == 0
}

func (q *Queue) done(n int) {
	q.mu.Lock()
	q.used -= n
	q.mu.Unlock()
}

// End records EOF.
func (q *Queue) End() {
	q.mu.Lock()
	q.ended = true
	q.change.Signal()
	q.mu.Unlock()
}

// Close makes take return at once.
func (q *Queue) Close() {
	q.mu.Lock()
	q.closed = true
	q.change.Signal()
	q.mu.Unlock()
}
