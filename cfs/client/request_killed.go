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

// killPoll is the interval at which the callers of blocked requests are checked for SIGKILL.
const killPoll = 250 * time.Millisecond

// watchWaiting aborts the requests of killed processes, and runs while any request is blocked. The kernel waits for a
// reply even after SIGKILL, and reports only the first signal, without its number.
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

// killed reports whether the caller is dying and waits only for this request.
func (q *request) killed() bool {
	if q.PID == 0 || q.Op == fuse.Release || q.Op == fuse.Write && q.IO().How&fuse.WriteCache != 0 {
		return false
	}
	status, err := sys.ReadProcess(q.proc, int(q.PID), "status", make([]byte, 4096))
	if err != nil {
		return false
	}
	if q.Op == fuse.Flush && !bytes.Contains(status, []byte("\nVmSize:")) { // exit is closing its files
		return true
	}
	_, rest, _ := bytes.Cut(status, []byte("\nSigPnd:\t"))
	pending, _ := strconv.ParseUint(string(rest[:min(len(rest), 16)]), 16, 64)
	return pending&(1<<(unix.SIGKILL-1)) != 0
}

// abandon handles a change whose request is aborted before the server replies. The change still takes effect, without
// the kernel's knowledge.
func (c *Client) abandon(ch *change) {
	for _, n := range ch.inodes {
		c.requireRefresh(n)
		if n.hasPages {
			c.goLocked(func() { c.invalidatePages(n, 0, 0) })
		}
	}
}

// requireRefresh discards the cached state of n, so that it is fetched again. The token is kept.
func (c *Client) requireRefresh(n *inode) {
	if n.fresh = false; n.hasAttr() {
		n.markSizeStale()
	}
	c.dropCaches(n)
	c.invalidateAttr(n)
}
