package client

import (
	"bytes"
	"maps"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/sys"
)

// killTime is how often the programs are looked at whose requests wait.
const killPoll = 250 * time.Millisecond

// watchWaiting ends the requests of programs that were killed, for as long as any wait. The kernel waits for an answer
// even then, and tells of the first signal only, whichever that is.
func (c *Client) watchWaiting() {
	for len(c.waiting) > 0 && !c.stopped() {
		c.sleep(nil, time.After(killPoll))
		old := slices.DeleteFunc(slices.Collect(maps.Keys(c.waiting)), func(q *request) bool {
			return time.Since(q.waitingSince) < killPoll || !c.waiting[q]
		})
		c.mu.Unlock()
		old = slices.DeleteFunc(old, func(q *request) bool { return !q.killed() })
		c.mu.Lock()
		for _, q := range old {
			if c.waiting[q] {
				c.waiting[q] = false
				close(q.abandoned)
			}
		}
		c.breakDeadlocks()
	}
	c.watching = false
}

// killed reports whether the caller of a request only waits for it to end.
func (q *request) killed() bool {
	if q.PID == 0 || q.Op == fuse.Release || q.Op == fuse.Write && q.IO().How&fuse.WriteCache != 0 {
		return false
	}
	status, err := sys.ReadProcess(q.proc, int(q.PID), "status", make([]byte, 4096))
	if err != nil {
		return false
	}
	if q.Op == fuse.Flush && !bytes.Contains(status, []byte("\nVmSize:")) { // it is closing all, at its end
		return true
	}
	_, rest, _ := bytes.Cut(status, []byte("\nSigPnd:\t"))
	pending, _ := strconv.ParseUint(string(rest[:min(len(rest), 16)]), 16, 64)
	return pending&(1<<(unix.SIGKILL-1)) != 0
}

// abandon is called for a change whose request ends before it is answered. It is carried out all the same, and the
// kernel does not know.
func (c *Client) abandon(ch *change) {
	for _, n := range ch.inodes {
		c.requireRefresh(n)
		if n.hasPages {
			c.goLocked(func() { c.invalidatePages(n, 0, 0) })
		}
	}
}

// distrust has a node asked for again, though its token stays.
func (c *Client) requireRefresh(n *inode) {
	if n.fresh = false; n.hasAttr() {
		n.markSizeStale()
	}
	c.dropCaches(n)
	c.invalidateAttr(n)
}
