package client

import (
	"time"

	"ssi/internal/fuse"
)

const (
	// answerPollTime is how long an fsync may poll for its answer. That suffices for a nearby server with a fast disk.
	answerPollTime = 250 * time.Microsecond
	// maxPolledBytes limits the unanswered changes of a request that polls, so that the socket has room for them.
	maxPolledBytes = 64 << 10
	// maxPolledCalls allows for the fsync and one that was sent ahead.
	maxPolledCalls = 2
)

// mayFlushInline reports whether so little is unanswered that sending the queue cannot block.
func (c *Client) mayFlushInline() bool {
	return c.conn != nil && len(c.calls) <= maxPolledCalls && c.creditUsed <= maxPolledBytes
}

// pollAnswer sends an fsync and briefly polls for done without detaching, which saves two thread wake-ups. It reports
// whether the answer has come. Other requests may rely on being detached after a call. It releases Client.mu.
func (q *request) pollAnswer(done <-chan struct{}) bool {
	conn := q.conn
	if q.Op != fuse.Fsync && q.Op != fuse.Fsyncdir || !q.mayFlushInline() || !q.waitingSince.IsZero() {
		return false
	}
	q.waitingSince = time.Now()
	q.mu.Unlock()
	defer q.mu.Lock()
	return conn.TryFlush() && q.Poll(answerPollTime, done)
}
