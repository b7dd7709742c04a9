package client

import (
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

// So many spare inodes are asked for at first, and at most.
const fewSpares, manySpares = 16, 512

// spares are inodes that the server has made ahead, so that a new file has its number at once.
type spares struct {
	inodes  []rpc.Entry
	batch   int
	asking  bool
	refused time.Time // when the server last had none
}

// reserve asks for more spare inodes before they run out.
func (c *Client) reserve(s *spares, kind uint32) {
	if s.asking || len(s.inodes) > s.batch/2 || time.Since(s.refused) < time.Second {
		return
	}
	s.asking, s.batch = true, min(max(fewSpares, 2*s.batch), manySpares)
	if kind == unix.S_IFDIR {
		s.batch = min(s.batch, manySpares/4) // each takes a block
	}
	c.begin(&rpc.Request{Op: rpc.Reserve, Mode: kind, Length: uint64(s.batch)}, func(reply *rpc.Reply) {
		s.asking, s.inodes = false, append(s.inodes, reply.Entries...)
		if len(reply.Entries) == 0 {
			s.refused = time.Now()
		}
		c.changed.wake()
	})
	c.flushSoon()
}
