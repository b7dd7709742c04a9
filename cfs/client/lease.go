package client

import (
	"context"
	"encoding/binary"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/holder"
	"ssi/cfs/lock"
	"ssi/cfs/rpc"
)

// The intervals at which a valid and an expired lease are read again.
const validPoll, expiredPoll = 250 * time.Millisecond, 20 * time.Millisecond

// A lease is ending in its last 1/endingShare. A change of leader usually takes less than the rest.
const endingShare = 3

// Keys of the state table (savedstate.go). Earlier releases ignore them.
const (
	keyIncarnation = 'I' // 0: Lease.Incarnation
	keyLostLocks   = 'L' // node ID: a savedLostLocks in JSON
	keyCommand     = 'C' // file handle: a holder.Command in JSON
	keyLostMutexes = 'M' // 0: killMutexOwners has not finished
)

var errFenced = errors.New("this node was fenced")

// Lease is a promise that no server evicts this client for some time. The zero value never expires.
type Lease struct {
	// Incarnation changes whenever the client may have been evicted since the previous lease.
	Incarnation uint64
	// Left is the remaining time. The lease has expired unless it is positive.
	Left time.Duration
	// Length is the time from a renewal until the expiry.
	Length time.Duration
}

// leaseState is what a client knows about its lease, and about the locks that depend on it.
type leaseState struct {
	group       *Group
	readLease   func() Lease // nil before Join
	incarnation uint64
	leaseEnd    time.Time     // zero: never
	leaseLength time.Duration // Lease.Length
	leaseEnding bool          // see noteLeaseEnding
	suspended   bool          // the lease has lapsed, and no server has confirmed the session since

	lostLocks   *lock.Table // lost in an eviction, and not yet released by their owners
	lostHolders map[*inode]holder.Set

	commands        map[*openFile]holder.Command
	commandsStopped bool
	signalled       chan struct{} // closed when the last signalCommands has finished
}

func newLeaseState() leaseState {
	s := leaseState{group: &Group{}, lostLocks: lock.New(), lostHolders: map[*inode]holder.Set{},
		commands: map[*openFile]holder.Command{}, signalled: make(chan struct{})}
	close(s.signalled)
	return s
}

func (c *Client) loadLeaseState(entries map[byte][][2][]byte) {
	for _, e := range entries[keyIncarnation] {
		c.incarnation = binary.BigEndian.Uint64(e[1])
	}
	c.mutexSearchDue = len(entries[keyLostMutexes]) > 0
	c.loadLostLocks(entries[keyLostLocks])
	c.loadCommands(entries[keyCommand])
}

// Join adds the client to the group of its node and subjects it to a lease. It must be called before Config.Dial first
// returns; later calls do nothing. read returns the current lease and must not block.
func (c *Client) Join(g *Group, read func() Lease) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.readLease != nil || c.stopped() {
		return
	}
	c.group, c.readLease = g, read
	c.publishHolders()
	c.renewLease()
	c.goLocked(c.watchLease)
}

// watchLease suspends the client when its lease expires, even if no request arrives.
func (c *Client) watchLease() {
	defer c.group.remove(c)
	for epoch := uint64(0); !c.stopped(); {
		c.renewLease()
		c.limitOpenFiles()
		g := c.group.view(c)
		if g.epoch != epoch && g.foreign {
			c.recallWritablePages()
		}
		epoch = g.epoch
		pause := min(c.untilLeaseStep(), validPoll)
		if pause == 0 && c.suspended {
			pause = expiredPoll
		}
		c.sleep(g.changed, time.After(pause))
	}
}

// leaseLeft is the remaining time of the lease that was read last.
func (c *Client) leaseLeft() time.Duration {
	if c.leaseEnd.IsZero() {
		return forever
	}
	// The monotonic clock stops while the machine sleeps, and the wall clock can be set back.
	now := time.Now()
	return max(0, min(c.leaseEnd.Sub(now), c.leaseEnd.Round(0).Sub(now)))
}

// untilLeaseStep is the time until the lease that was read last is ending or, if it already is, until it expires.
func (c *Client) untilLeaseStep() time.Duration {
	if c.leaseEnding {
		return c.leaseLeft()
	}
	return max(0, c.leaseLeft()-c.leaseLength/endingShare)
}

// checkLease acts on a lease that is ending or has expired. After a pause, requests may run before watchLease does.
func (c *Client) checkLease() {
	if c.untilLeaseStep() == 0 {
		c.renewLease()
	}
}

// noteLeaseEnding sends all buffered changes when the lease enters its last third, and makes later changes wait for
// the server. A node that has lost only the cluster then has no unsent changes when it is declared dead.
func (c *Client) noteLeaseEnding() {
	was, left := c.leaseEnding, c.leaseLeft()
	if c.leaseEnding = left <= c.leaseLength/endingShare; c.leaseEnding && !was && left > 0 {
		c.writeThroughAll()
		c.flushSoon()
	}
}

// renewLease reads the lease and acts on it.
func (c *Client) renewLease() {
	now, before, wasExpired := time.Now(), c.incarnation, c.leaseLeft() == 0
	lease := c.readLease()
	c.incarnation, c.leaseEnd, c.leaseLength = lease.Incarnation, now.Add(lease.Left), lease.Length
	switch {
	case lease.Incarnation == 0:
		c.leaseEnd = time.Time{}
	case lease.Left <= 0, before != 0 && before != lease.Incarnation:
		c.suspend()
	case before == 0: // the kernel has attributes that never expire
		for _, n := range c.inodes {
			if n.dir != nil || n.opens > 0 {
				c.invalidateAttr(n)
			}
			if n.wb != nil {
				c.goLocked(func() { c.closeBarrier(n) })
			}
		}
	}
	c.noteLeaseEnding()
	if before != c.incarnation {
		c.saveState(stateKey(keyIncarnation, 0, ""), binary.BigEndian.AppendUint64(nil, c.incarnation))
	}
	if wasExpired && c.leaseLeft() > 0 {
		c.changed.wake()
	}
	c.group.renew(c, c.leaseEnd)
}

// suspend stops all use of tokens and locks until a server has confirmed the session on a new connection.
func (c *Client) suspend() {
	if c.suspended {
		c.abortConnection()
		return
	}
	c.suspended, c.commandsStopped = true, true
	c.signalCommands(unix.SIGSTOP)
	c.publishHolders()
	c.fence()
}

// handleReady is called when a server has answered Ready.
func (c *Client) handleReady() {
	for _, n := range c.inodes { // an earlier process may have left rejected pages
		c.purgeLater(n)
	}
	c.serving, c.fenced, c.suspended = true, false, false
	if c.commandsStopped {
		c.commandsStopped = false
		c.signalCommands(unix.SIGCONT)
	}
	c.publishHolders()
	c.changed.wake()
}

// handleDisconnect is called when a connection has ended. A server without rpc.Leases evicts an absent client after 30
// s, whatever its lease.
func (c *Client) handleDisconnect() {
	if c.serving && !c.left && c.incarnation != 0 && !c.features.Has(rpc.Leases) {
		c.suspend()
	}
	c.conn, c.serving, c.credit = nil, false, 0
}

// awaitLease waits until the lease is valid or ctx ends. It releases Client.mu meanwhile.
func (c *Client) awaitLease(ctx context.Context) {
	for c.checkLease(); c.leaseLeft() == 0 && ctx.Err() == nil; {
		c.sleep(c.changed.next(), time.After(validPoll))
	}
}

// attrTTL returns how long the kernel may cache the attributes of n. The kernel revalidates a directory before it uses
// any name in it, so a file needs a limit only while it is open.
func (c *Client) attrTTL(n *inode) time.Duration {
	if n.dir == nil && n.opens == 0 {
		return forever
	}
	return c.leaseLeft()
}

// limitOpenFiles invalidates the attributes that were cached without a time limit before a file was opened. Doing so
// in open(2) would add a request to every short use of a file.
func (c *Client) limitOpenFiles() {
	if c.incarnation == 0 {
		return
	}
	for _, o := range c.opens {
		if !o.leased {
			o.leased = true
			c.invalidateAttr(o.inode)
		}
	}
}
