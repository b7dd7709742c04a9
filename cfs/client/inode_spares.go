package client

import (
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

// The initial and maximum number of spare inodes requested at once.
const minSpareBatch, maxSpareBatch = 16, 512

// sparePool holds inodes that the server has preallocated, so that a new file gets its inode number without a round
// trip.
type sparePool struct {
	inodes    []rpc.Entry
	batch     int
	refilling bool
	refusedAt time.Time // when the server last had none
}

// refillSpares asks for more spare inodes before they run out.
func (c *Client) refillSpares(s *sparePool, kind uint32) {
	if s.refilling || len(s.inodes) > s.batch/2 || time.Since(s.refusedAt) < time.Second {
		return
	}
	s.refilling, s.batch = true, min(max(minSpareBatch, 2*s.batch), maxSpareBatch)
	if kind == unix.S_IFDIR {
		s.batch = min(s.batch, maxSpareBatch/4) // each directory occupies a disk block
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
