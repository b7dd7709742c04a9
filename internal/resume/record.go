package resume

import "time"

// Recorder keeps a stream's state for another process. It is told of each numbered frame before the other side can
// learn of it. Its methods must not block or use the stream.
type Recorder interface {
	Backlog() []byte // memory of Window bytes for the unconfirmed frames
	Sent(frame []byte)
	Received(frame []byte)
}

// Record makes the stream use r, and returns the number of bytes sent so far. It must be called before Next.
func (s *Stream) Record(r Recorder) (sent uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.recorder = r
	s.sent.moveTo(r.Backlog())
	return s.sent.to
}

// Recover returns a stream that continues a recorded one.
func Recover(r Recorder, received, sent uint64) *Stream {
	return &Stream{recorder: r, received: received, confirmed: received, lostAt: time.Now(),
		sent: backlog{ring: r.Backlog(), from: sent - min(sent, Window), to: sent}}
}

// Forget tells a recovered stream that the bytes before offset were never recorded. Attach fails if they are needed.
func (s *Stream) Forget(offset uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sent.drop(offset)
}
