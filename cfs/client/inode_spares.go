package client

import (
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

// So many spare inodes are asked for at first, and at most.
const minSpareBatch, maxSpareBatch = 16, 512

// spares are inodes that the server has made ahead, so that a new file has its number at once.
type sparePool struct {
	inodes    []rpc.Entry
	batch     int
	refilling bool
	refusedAt time.Time // when the server last had none
}

// reserve asks for more spare inodes before they run out.
func (c *Client) refillSpares(s *sparePool, kind uint32) {
	if s.refilling || len(s.inodes) > s.batch/2 || time.Since(s.refusedAt) < time.Second {
		return
	}
	s.refilling, s.batch = true, min(max(minSpareBatch, 2*s.batch), maxSpareBatch)
	if kind == unix.S_IFDIR {
		s.batch = min(s.batch, maxSpareBatch/4) // each takes a block
	}
	c.startCall(&rpc.Request{Op: rpc.Reserve, Mode: kind, Length: uint64(s.batch)}, func(reply *rpc.Reply) {
		s.refilling, s.inodes = false, append(s.inodes, reply.Entries...)
		if len(reply.Entries) == 0 {
			s.refusedAt = time.Now()
		}
		c.changed.wake()
	})
	c.flushSoon()
}
