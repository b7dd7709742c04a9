package client

import (
	"slices"

	"ssi/cfs/lock"
)

// A lock on a damaged file keeps other programs from opening it, so its holder has to learn of the damage. SQLite in
// WAL mode uses the database file only for checkpoints, whose errors it ignores, but locks its mapped index for every
// transaction. See docs/decisions/0083-withheld-files.md.

// noteWithheld records that this node has refused to give up a damaged file.
func (c *Client) noteWithheld(n *inode) {
	if c.withheld == nil {
		c.withheld = map[*inode]bool{}
	}
	c.withheld[n] = true
	c.pruneWithheld()
}

// pruneWithheld forgets the files that are no longer damaged or locked.
func (c *Client) pruneWithheld() {
	for n := range c.withheld {
		if !n.unusable() || len(c.locks.Locks(n.handle)) == 0 {
			delete(c.withheld, n)
		}
	}
}

// withholdsNeighbor reports whether l is a record lock on a mapped file, for a process whose lock withholds a damaged
// file in the same directory.
func (c *Client) withholdsNeighbor(n *inode, l lock.Lock) bool {
	if len(c.withheld) == 0 || l.Type == lock.Unlock || l.Flock || !n.paged {
		return false
	}
	c.pruneWithheld()
	sameProcess := func(held lock.Lock) bool { return held.PID == l.PID }
	for damaged := range c.withheld {
		if mayShareDirectory(n, damaged) && slices.ContainsFunc(c.locks.Locks(damaged.handle), sameProcess) {
			return true
		}
	}
	return false
}
