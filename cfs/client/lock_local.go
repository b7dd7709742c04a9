package client

import (
	"slices"

	"ssi/cfs/lock"
	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

// maxLocalLocks is the number of locks and pending calls up to which no user can have exhausted a share of the server.
const maxLocalLocks = 1024

// localLockState lets the client grant the locks on a file that no other node has open (rpc.LocalLocks). Another node
// must open the file to lock it. That revokes the write token, whose Release follows the locks in the stream.
type localLockState struct {
	// othersKnownIn is the value of Client.connections when inode.others was last received. A node that returns after
	// an eviction has files open without having taken a token, and only the server of that time defers its locks.
	othersKnownIn  uint64
	checkingOthers bool           // see checkOthers
	lockCalls      []*rpc.Request // SetLock requests that the server may not have decided yet
}

// mayLockLocally reports whether only its knowledge of other nodes could keep the client from granting locks on n.
func (c *Client) mayLockLocally(n *inode) bool {
	return c.serving && !c.fenced && c.features.Has(rpc.LocalLocks) && n.token == token.Write && n.fresh &&
		!n.revoking && !n.unusable()
}

// locksLocally reports whether the client's table has exactly the locks on n that the server's will have.
func (c *Client) locksLocally(n *inode) bool {
	c.pruneLockCalls(n)
	return c.mayLockLocally(n) && n.othersKnownIn == c.connections && n.others&rpc.Open == 0 &&
		len(n.lockCalls) == 0 && c.locks.Count(1)+len(c.calls) < maxLocalLocks
}

// noteLockCall must be called for each SetLock that the server decides, directly before it is sent.
func (c *Client) noteLockCall(n *inode, r *rpc.Request) {
	c.pruneLockCalls(n)
	n.lockCalls = append(n.lockCalls, r)
}

func (c *Client) pruneLockCalls(n *inode) {
	n.lockCalls = slices.DeleteFunc(n.lockCalls, func(r *rpc.Request) bool { return c.calls[r.Tag] == nil })
}

// checkOthers asks whether other nodes still have n open, together with a lock request that has to go to the server.
func (c *Client) checkOthers(n *inode) {
	if n.checkingOthers || !c.mayLockLocally(n) || n.othersKnownIn == c.connections && n.others&rpc.Open == 0 {
		return
	}
	n.checkingOthers = true
	c.startCall(&rpc.Request{Op: rpc.Stat, File: n.handle}, func(reply *rpc.Reply) {
		if n.checkingOthers = false; reply.Errno == 0 && reply.Entries[0].Traits&rpc.Damaged == 0 {
			n.others, n.othersKnownIn = reply.Entries[0].Others, c.connections
		}
	})
}

// reportLock tells the server of a lock that the client has granted. On a new connection the claims replace it.
func (q *request) reportLock(n *inode, l lock.Lock) {
	q.sendBatched(&rpc.Request{Op: rpc.SetLock, File: n.handle, Lock: l, UID: q.UID, Flags: rpc.Granted})
}
