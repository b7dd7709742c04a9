package client

import (
	"context"
	"slices"
	"time"

	"ssi/cfs/token"
)

// enforcePoll is the interval at which EnforceLostLocks checks its progress.
const enforcePoll = 2 * time.Millisecond

// EnforceLostLocks returns once the holders that Group.LostElsewhere now reports cannot change files of this client.
func (c *Client) EnforceLostLocks(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.pollUntil(ctx, func() bool { return c.readLease != nil || len(c.opens) == 0 }); err != nil {
		return err
	}
	c.group.renew(c, c.leaseEnd)
	epoch := c.group.view(c).epoch
	if err := c.pollUntil(ctx, func() bool { return !c.admittedBefore(epoch) }); err != nil {
		return err
	}
	c.recallWritablePages()
	var recalled []*inode
	for _, o := range c.opens {
		if o.inode.exclusive() && o.inode.token == token.Write {
			recalled = append(recalled, o.inode)
		}
	}
	return c.pollUntil(ctx, func() bool {
		recalled = slices.DeleteFunc(recalled, func(n *inode) bool { return !n.revoking })
		return len(recalled) == 0 && (!c.fenced || c.dropping == 0)
	})
}

// admittedBefore reports whether a request is in progress that checkLocks has admitted before an epoch of the group.
// A change that is not recorded yet does not count, because awaitLogSpace has it checked again.
func (c *Client) admittedBefore(epoch uint64) bool {
	for q := range c.waiting {
		if q.lockEpoch != 0 && q.lockEpoch <= epoch && (len(q.recorded) > 0 || !q.modifies()) {
			return true
		}
	}
	return false
}

// pollUntil waits until done returns true. It releases Client.mu meanwhile.
func (c *Client) pollUntil(ctx context.Context, done func() bool) error {
	for !c.stopped() {
		if done() {
			return nil
		} else if c.sleep(ctx.Done(), time.After(enforcePoll)) {
			return context.Cause(ctx)
		}
	}
	return errStopped
}
