package client

import (
	"cmp"
	"encoding/binary"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

// handleChangeReply handles the server's reply to a change. Replies arrive in order, and again after a log replay.
func (c *Client) handleChangeReply(reply *rpc.Reply) {
	if c.answered == len(c.unstable) || c.unstable[c.answered].stamp != reply.Tag {
		c.handleReplayReply(reply)
		return
	}
	if reply.Errno == rpc.Forgotten {
		reply.Errno = unix.EIO
	}
	ch := c.unstable[c.answered]
	inodes := ch.inodes
	for _, n := range inodes {
		if reply.Errno == unix.ESTALE && n.gone && n.err != 0 { // its creation failed
			reply.Errno = n.err
		}
	}
	e := reply.Errno
	if e == 0 && reply.Count > 0 && reply.Count < uint64(ch.size) {
		e = unix.ENOSPC
	}
	if e != 0 && !ch.awaited {
		c.recordLoss(e, ch.request().Files()...)
	}
	c.completeChange(ch, reply)
	for _, n := range inodes {
		switch i := slices.IndexFunc(reply.Entries, func(e rpc.Entry) bool { return e.File == n.handle }); {
		case i >= 0 && n.pending == 0:
			c.applyReplyAttr(n, &reply.Entries[i].Attr)
		case i >= 0 && n.dir != nil: // the best estimate while changes keep coming
			n.attr.Size, n.attr.Blocks = reply.Entries[i].Attr.Size, reply.Entries[i].Attr.Blocks
		case i < 0 && reply.Errno == 0 && rpc.Type(n.handle) == unix.S_IFDIR && removedDir(ch.request()) == n.handle:
			c.markGone(n) // the server could not retain the removed directory
		}
	}
	if ch.awaited {
		ch.entries = reply.Entries
		return
	}
	if e != 0 {
		r := ch.request()
		c.config.Log.Warn("asynchronous change failed", "op", "cfs", "mount", c.config.Name, "name", r.Name, "err", e)
		c.failChange(r)
	}
}

// handleReplayReply handles the reply to a replayed change that had already succeeded. The replay fails if it depends
// on a change that was lost when another node died together with the server.
func (c *Client) handleReplayReply(reply *rpc.Reply) {
	i, found := slices.BinarySearchFunc(c.unstable[:c.answered], reply.Tag,
		func(ch *change, stamp uint64) int { return cmp.Compare(ch.stamp, stamp) })
	if found && reply.Errno == 0 && c.unstable[i].request().Op == rpc.Write && reply.Count < c.unstable[i].count() {
		reply.Errno = unix.ENOSPC
	}
	if !found || reply.Errno == 0 || reply.Errno == rpc.Forgotten {
		return
	}
	r := c.unstable[i].request()
	c.recordLoss(unix.EIO, r.Files()...)
	binary.BigEndian.PutUint16(c.unstable[i].record[offErrno:], uint16(reply.Errno))
	c.config.Log.Warn("change lost in replay", "op", "cfs", "mount", c.config.Name, "name", r.Name, "err", reply.Errno)
	c.failChange(r)
}

func (c *Client) completeChange(ch *change, reply *rpc.Reply) {
	binary.BigEndian.PutUint16(ch.record[offErrno:], uint16(reply.Errno))
	binary.BigEndian.PutUint32(ch.record[offCount:], uint32(reply.Count))
	ch.record[offAnswered] = 1
	c.answered, c.creditUsed = c.answered+1, c.creditUsed-ch.cost()
	for _, n := range ch.inodes {
		n.pending--
		if n.pending == 0 {
			n.lastChange = nil
		}
	}
	ch.inodes = nil
	ch.done.wake()
}
