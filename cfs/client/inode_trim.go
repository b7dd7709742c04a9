package client

import (
	"container/list"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

// trimAge is the number of inodes that must have been created since the last use of an inode before trimIdle drops it.
const trimAge = 512

// trimState is the position of trimIdle.
type trimState struct {
	inodesCreated uint64
	trimNext      *list.Element // in Client.idle, unless it has been removed
}

// trimIdle drops idle inodes that have lost their token or a name. Most were removed by another node, which this
// client is not told. It is called for each new inode, and examines only a few.
func (c *Client) trimIdle() {
	c.inodesCreated++
	for i := 0; i < 4 && c.idle.Len() > trimAge; i++ {
		e := c.trimNext
		if e == nil {
			e = c.idle.Front()
		}
		c.trimNext = e.Next()
		n := e.Value.(*inode)
		if n.trimmable && n.token == token.None && c.inodesCreated-n.lastUsed > trimAge && n.pending == 0 &&
			n.users == 0 && n.err == 0 && n.idle == e && c.handles[n.handle] == n {
			c.dropInode(n)
		}
	}
}

// markUnnamed records that a cached name no longer leads to a file.
func (c *Client) markUnnamed(file rpc.Handle) {
	if n := c.handles[file]; n != nil {
		n.trimmable = true
	}
}

// releaseFound lets trimIdle drop the inodes that the request has looked up.
func (q *request) releaseFound() {
	for _, n := range q.found {
		n.users, n.lastUsed = n.users-1, q.inodesCreated
	}
	q.found = q.found[:0]
}
