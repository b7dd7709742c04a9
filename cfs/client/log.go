package client

import (
	"encoding/binary"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/cfs/journal"
	"ssi/cfs/rpc"
)

const (
	// A record is the number of the kernel's request, whether the server has answered, its errno and count, and the
	// change.
	offAnswered, offErrno, offCount, recordHeaderSize = 8, 9, 11, 15
	// changeCost is above what a record has beside its data, and what it takes of the disk.
	changeOverhead = 8 << 10
)

// changes is the log: what this node has changed, until the server's disk has it.
type changeLog struct {
	log        *journal.Log
	unstable   []*change // those in the log
	answered   int       // how many of these, from the first on
	clock      uint64
	stable     uint64
	credit     uint64
	creditUsed uint64             // what those cost that are not answered
	syncing    bool               // a checkpoint was asked for
	resent     map[uint64]*change // those of an earlier process, by the kernel's request
}

// change is a record of the log.
type change struct {
	record  []byte
	stamp   uint64
	op      rpc.Op
	inodes  []*inode // until it is answered
	awaited bool     // by its request, which then tells its program of an error
	held    bool     // that has not answered the kernel: the next process needs the record
	done    notifier
	entries []rpc.Entry
}

func (ch *change) answered() bool { return ch.record[offAnswered] != 0 }

func (ch *change) errno() unix.Errno {
	return unix.Errno(binary.BigEndian.Uint16(ch.record[offErrno:]))
}

func (ch *change) count() uint64 { return uint64(binary.BigEndian.Uint32(ch.record[offCount:])) }

func (ch *change) cost() uint64 { return uint64(len(ch.record)) + changeOverhead }

func (ch *change) request() *rpc.Request {
	r, _ := rpc.DecodeRequest(ch.record[recordHeaderSize:]) // loadLog has checked it
	return r
}

// loadLog reads what an earlier process has left.
func (c *Client) loadLog() error {
	for record := range c.log.Records() {
		r, err := rpc.DecodeRequest(record[min(recordHeaderSize, len(record)):])
		if err != nil {
			return fmt.Errorf("the log of the last daemon: %w", err)
		}
		ch := &change{record: record, stamp: r.Tag, held: true}
		c.unstable, c.clock = append(c.unstable, ch), r.Tag
		c.resent[binary.BigEndian.Uint64(record)] = ch
		if ch.answered() {
			c.answered++
		} else {
			c.creditUsed += ch.cost()
		}
	}
	delete(c.resent, 0)
	return nil
}

// lastResent is the number of a Retrieve that follows the requests which are sent again, should no other one follow.
const resendEndTag = 0

// endResent lets go of the records that no request has come back for. The kernel sends those again before all others.
func (c *Client) endResent() {
	for _, ch := range c.unstable {
		ch.held = ch.held && ch.awaited
	}
	c.resent = nil
}

// room waits until the log takes a change with so much data.
func (q *request) awaitLogSpace(size int) unix.Errno {
	for !q.log.Fits(size + 2*changeOverhead) {
		q.checkpoint()
		if e := q.wait(q.changed.next()); e != 0 {
			return e
		}
	}
	if len(q.recorded) == 0 && q.lockStateChanged() {
		return errRestart
	}
	return q.checkSession()
}

// checkpoint asks for one, so that the log becomes shorter.
func (c *Client) checkpoint() {
	if c.syncing {
		return
	}
	c.syncing = true
	c.startCall(&rpc.Request{Op: rpc.Sync}, func(reply *rpc.Reply) {
		c.syncing = false
		if reply.Errno != 0 && reply.Errno != errRestart && c.answered > 0 {
			// The disk is broken, and will never have them. Whoever syncs is told.
			c.writeError = reply.Errno
			c.stable = max(c.stable, c.unstable[c.answered-1].stamp)
		}
		c.changed.wake()
	})
	c.flushSoon()
}

// record puts a change into the log, for which there is room, and sends it. If it is the last one of its request, a
// later process knows by it that the request is done.
func (q *request) record(r *rpc.Request, last bool) *change {
	q.clock++
	r.Tag = q.clock
	if !r.Op.Names() {
		q.getInode(r.File).withLocation(r)
	}
	head := append(q.scratch[:0], make([]byte, recordHeaderSize)...)
	if last {
		binary.BigEndian.PutUint64(head, q.Unique)
	}
	q.scratch = r.Append(head)
	record, _ := q.log.Append(q.scratch, r.Data)
	ch := &change{record: record, stamp: r.Tag, op: r.Op, held: true}
	for _, h := range r.Files() {
		n := q.getInode(h)
		n.pending, n.lastChange, ch.inodes = n.pending+1, ch, append(ch.inodes, n)
	}
	q.unstable, q.recorded, q.creditUsed = append(q.unstable, ch), append(q.recorded, ch), q.creditUsed+ch.cost()
	if q.conn != nil {
		q.status.Messages++
		q.conn.Queue(nil, record[recordHeaderSize:])
		q.conn.FlushLater()
	}
	if q.log.Used() > q.log.Size()/2 {
		q.checkpoint()
	}
	return ch
}

// change records the change of a request. It waits for the answer, unless the caller is sure of it and the server has
// promised the room; then the caller is to do to the attributes what the server will.
func (q *request) submit(r *rpc.Request, safe bool) (ch *change, e unix.Errno) {
	ch = q.record(r, true)
	for _, n := range ch.inodes {
		safe = safe && n.traits&rpc.Unusual == 0
	}
	if safe && q.creditUsed <= q.credit {
		return ch, 0
	}
	return ch, q.await(ch)
}

// await waits for the answer to the change of this request.
func (q *request) await(ch *change) unix.Errno {
	ch.awaited = true
	for !ch.answered() {
		switch q.wait(ch.done.next()) {
		case errStopped:
			return errStopped
		case unix.EINTR:
			if !ch.answered() {
				q.abandon(ch)
				return unix.EINTR
			}
		}
	}
	return ch.errno()
}

// resumed is the change that an earlier process has recorded for this request, if it has.
func (q *request) takePriorChange() *change {
	ch := q.priorChange
	q.priorChange = nil
	if ch != nil {
		q.recorded = append(q.recorded, ch)
	}
	return ch
}

// replay queues all that the server's disk may lack.
func (c *Client) replayLog() {
	for _, ch := range c.unstable {
		if ch.stamp > c.stable && ch.errno() == 0 {
			c.conn.Queue(nil, ch.record[recordHeaderSize:])
		}
	}
}

// trim drops the records that are stable.
func (c *Client) trimLog() {
	n := 0
	for n < c.answered && c.unstable[n].stamp <= c.stable && !c.unstable[n].held {
		c.unstable[n].record = []byte{offAnswered: 1, recordHeaderSize - 1: 0} // somebody may still look
		n++
	}
	if n == 0 {
		return
	}
	c.log.Trim(n)
	clear(c.unstable[:n])
	c.unstable, c.answered = c.unstable[n:], c.answered-n
	if len(c.unstable) == 0 {
		c.unstable = nil
		c.log.Shrink()
	}
	c.changed.wake()
}

// loseChanges gives up the log.
func (c *Client) discardLog() {
	for i, ch := range c.unstable {
		if ch.stamp <= c.stable {
			continue
		}
		r := ch.request()
		c.writeError = unix.EIO
		if i >= c.answered {
			c.completeChange(ch, &rpc.Reply{Errno: unix.EIO})
		}
		ch.record[offErrno+1] = byte(unix.EIO) // so no later process sends it
		for _, h := range r.Files() {
			if n := c.handles[h]; n != nil {
				if n.fail(unix.EIO); n.stored {
					c.markDamaged(n)
				}
			}
		}
	}
	c.stable = c.clock
	c.trimLog()
}
