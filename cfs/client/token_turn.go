package client

import (
	"time"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

const (
	// contentionTime is how soon a node must need a directory again, after losing it, for that to count as contention.
	contentionTime = 100 * time.Millisecond
	// A turn lasts until the directory has not been used for turnGap, and at most for turnTime.
	turnGap, turnTime = 500 * time.Microsecond, 5 * time.Millisecond
)

// turn lets nodes that keep changing one directory hold its write token for several changes each. Moving the token
// costs more than ten changes do.
type turn struct {
	modified  bool      // this node has changed the directory under its current token
	lostAt    time.Time // when it last lost a write token that it had used
	turnBegan time.Time // when the token was granted; zero unless the directory is contended
	lastUse   time.Time // of the token during a turn
	// A revocation to endTo that has arrived on the connection endsOn waits for the end of the turn.
	endsOn *rpc.Conn
	endTo  token.Mode
}

func (t *turn) contended() bool { return !t.lostAt.IsZero() && time.Since(t.lostAt) < contentionTime }

// modeToAcquire returns the token to request when a request needs mode. In a contended directory a lookup is usually
// followed by a change, which would need a second round trip.
func (n *inode) modeToAcquire(mode token.Mode) token.Mode {
	if n.dir != nil && n.dir.contended() {
		return token.Write
	}
	return mode
}

// beginTurn is called when the write token is granted.
func (t *turn) beginTurn() {
	if t.contended() {
		t.turnBegan = time.Now()
		t.lastUse = t.turnBegan
	}
	t.lostAt = time.Time{}
}

func (t *turn) extendTurn() {
	if !t.turnBegan.IsZero() {
		t.lastUse = time.Now()
	}
}

func (t *turn) turnLeft() time.Duration {
	if t.turnBegan.IsZero() {
		return 0
	}
	return min(turnTime-time.Since(t.turnBegan), turnGap-time.Since(t.lastUse))
}

// endTurn is called when the write token is lost.
func (t *turn) endTurn() {
	modified := t.modified
	if *t = (turn{}); modified {
		t.lostAt = time.Now()
	}
}

// handleRevoke handles a Revoke message. n may be nil.
func (c *Client) handleRevoke(n *inode, keep token.Mode) {
	switch conn := c.conn; {
	case n != nil && n.dir != nil && n.dir.endsOn == conn:
		n.dir.endTo = min(n.dir.endTo, keep)
	case n == nil || n.dir == nil || n.revoking || n.dir.turnLeft() <= 0:
		c.revoke(n, keep)
	default:
		n.dir.endsOn, n.dir.endTo = conn, keep
		c.goLocked(func() { c.revokeAfterTurn(n, conn) })
	}
}

// revokeAfterTurn starts a deferred revocation, unless it has ended with its connection or its token.
func (c *Client) revokeAfterTurn(n *inode, conn *rpc.Conn) {
	for c.conn == conn && n.dir.endsOn == conn && !c.stopped() {
		left := n.dir.turnLeft()
		if left <= 0 {
			n.dir.endsOn = nil
			c.revoke(n, n.dir.endTo)
			return
		}
		c.unlocked(func() { nanosleep(left) })
	}
}
