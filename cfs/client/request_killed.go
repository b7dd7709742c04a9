package client

import (
	"maps"
	"slices"
	"time"

	"ssi/internal/sys"
)

// killPoll is the interval at which the callers of blocked requests are checked for SIGKILL.
const killPoll = 250 * time.Millisecond

// watchWaiting aborts the requests of killed processes, and runs while any request is blocked.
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
	if !q.HasCaller() {
		return false
	}
	status, err := sys.ReadProcess(q.proc, int(q.PID), "status", make([]byte, 4096))
	return err == nil && q.CallerDying(status)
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
