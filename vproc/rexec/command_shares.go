package rexec

import (
	"cmp"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/rate"
	"ssi/vproc/rexec/protocol"
)

const (
	// maxCommands is the number of commands that a node divides among users.
	maxCommands = MaxRunning * 3 / 4
	// maxPeerCommands is the same for the commands of one other node. Each takes one of the 512 streams from that node
	// (ics.Limits), and the daemons need the rest.
	maxPeerCommands = 384
)

// commandShares counts commands by user. handlers.mu guards it.
type commandShares struct {
	all    rate.Shares
	byPeer map[id.Node]*rate.Shares
}

// admit counts a command until dismiss. Only a recovered command may exceed its user's share.
func (r *commandRunner) admit(c *command) *Failure {
	if f := r.enter(r.ctx, c, c.from, &r.commands); f != nil {
		return f
	}
	r.mu.Lock()
	uid, peer := c.req.Spec.UID, cmp.Or(r.shares.byPeer[c.from], new(rate.Shares))
	direct := c.from == 0 || c.req.Adopted // it takes no stream of the node daemons
	fits := r.shares.all.Allows(uid, maxCommands) && (direct || peer.Allows(uid, maxPeerCommands))
	r.shares.byPeer[c.from] = peer
	r.shares.all.Add(uid)
	peer.Add(uid)
	r.mu.Unlock()
	if fits || c.journal != nil {
		return nil
	}
	r.dismiss(c)
	return protocol.Failf(errno.Full, r.c.Node,
		"user %d has too many remote commands on this node; wait until some end, or use another node", uid)
}

func (r *commandRunner) dismiss(c *command) {
	r.mu.Lock()
	r.shares.all.Remove(c.req.Spec.UID)
	r.shares.byPeer[c.from].Remove(c.req.Spec.UID)
	r.mu.Unlock()
	r.leave(c, &r.commands)
}
