package core

import (
	"slices"
	"time"

	"ssi/cluster/core/corepb"
	"ssi/internal/id"
)

// Number and certificate do not tell which process speaks for a node: a machine that
// runs on a copy of the node's state has them too. What tells is who gets the
// messages to the node, which go to its address in the membership. So each process
// has a number of its own, its run, and gives each node a token, which only who is at
// the node's address can return; when a node gets another address it gets another token.
// Only who hears this process is believed to be the node: raft hears no
// other, and no other takes the place of a life that is a member.
//
// In the same exchange each tells how far its durable log goes, because a disk can
// go back to an earlier state: see compare and restart.go.

// maxFormer is how many earlier processes of a node are remembered, whose messages
// may still be on their way.
const maxFormer = 8

// peer is what this process knows of the process that speaks for another node.
type peer struct {
	addr     string      // of the node, as this process knows it
	given    uint64      // token that the node has to return
	token    uint64      // token that it gave
	run      uint64      // 0: none yet, or of a version that has none
	log      *corepb.Log // how far its log went when it was first heard; nil: not said yet
	hears    bool        // it has shown that it hears this process
	knows    bool        // it knows how far the log of this process goes
	owed     bool        // it is to be told again
	told     bool        // the newest hello to it said that this process hears it
	outdated uint64      // its raft ID, if its log has less than it acknowledged
	former   []uint64    // earlier runs

	// Since run last spoke, other processes may have claimed to be the node. The times are 0 if none has.
	firstClaim time.Duration
	lastAsked  time.Duration // when a claim last caused a message to the node
}

func (c *Core) peer(n id.Node) *peer {
	p, addr := c.peers[n], c.rep.members.Get(n).Info.Addr
	if p == nil || addr != p.addr {
		p = &peer{addr: addr, given: c.newToken()}
		c.peers[n] = p
	}
	return p
}

func (c *Core) newToken() uint64 { return c.rng.Uint64()>>32 + 1 }

// shake takes what a message says of the process that sent it. It reports whether
// that process speaks for the node, as far as is known.
func (c *Core) shake(from id.Node, m *Message) bool {
	p, run := c.peer(from), m.GetRun()
	if run == 0 || c.cfg.faults.believe {
		return true
	}
	if slices.Contains(p.former, run) {
		return false
	}
	hears := m.GetHeard() == p.given
	if run != p.run && !hears && p.hears && c.refuseClaim(from, p) {
		return false
	}
	other := run != p.run
	if other {
		former := p.former
		if p.hears {
			former = append(former[max(0, len(former)-maxFormer+1):], p.run)
		}
		// The earlier one may have returned its token in a message that is still on its way.
		*p = peer{addr: p.addr, given: c.newToken(), run: run, former: former}
	}
	p.token, p.knows, p.firstClaim, p.lastAsked = m.GetToken(), hears, 0, 0
	if m.GetLog() != nil {
		p.log = m.GetLog()
	}
	if hears && !p.hears {
		p.hears = true
		c.compare(from, p)
	}
	if m.GetLog() != nil || !hears || other { // it wants to know this process
		c.msg(from, 0)
	}
	return true
}

// refuseClaim handles a message from a process that has not returned the token, while another process has. It asks the
// process at the node's address to answer, at most once per heartbeat. If the trusted process stays silent for an
// election timeout, refuseClaim withdraws the trust and returns false. Otherwise two nodes that each trust a departed
// copy of the other would never return each other's tokens.
func (c *Core) refuseClaim(from id.Node, p *peer) bool {
	now := max(c.now, 1)
	if p.firstClaim == 0 {
		p.firstClaim = now
	}
	if now-p.firstClaim > c.t.Election {
		p.hears = false
		return false
	}
	p.owed = true
	if p.lastAsked == 0 || now-p.lastAsked >= c.t.Heartbeat {
		p.lastAsked = now
		c.msg(from, 0)
	}
	return true
}

// hears reports whether the sender of a message has shown that it hears this
// process. Of older versions that is taken for granted.
func (c *Core) hears(from id.Node, m *Message) bool {
	p := c.peer(from)
	return m.GetRun() == 0 || m.GetRun() == p.run && p.hears || c.cfg.faults.believe
}

// toRaft reports whether the parts of a message that are for raft, and the rounds of
// the leader, may be taken: both processes have to know of each other.
func (c *Core) toRaft(from id.Node, m *Message) bool {
	return c.restart == nil &&
		(m.GetRun() == 0 || c.cfg.faults.believe || c.hears(from, m) && m.GetHeard() == c.peer(from).given)
}

// sign adds to a message what makes the receiver know this process.
func (c *Core) sign(o Outgoing) {
	p := c.peer(o.To)
	o.Msg.Run, o.Msg.Token, o.Msg.Outdated = c.run, p.given, p.outdated
	if p.log != nil {
		o.Msg.Heard = p.token
	}
	if o.Msg.Hello != nil {
		p.told = o.Msg.Heard != 0
	}
	if !p.knows || p.owed {
		o.Msg.Log, p.owed = c.ownLog(), false
	}
	if p.run != 0 && !p.hears && !c.cfg.faults.believe { // raft would count on a log that was not compared yet
		o.Msg.Raft = nil
	}
}

// ownLog is how far the durable log of this node goes.
func (c *Core) ownLog() *corepb.Log {
	if c.rn == nil {
		return &corepb.Log{}
	}
	st := c.rn.BasicStatus()
	l := &corepb.Log{RaftId: c.raftID, Term: st.GetTerm(), Commit: st.GetCommit()}
	last, err := c.storage.LastIndex()
	if err == nil {
		l.LastIndex = last
		l.LastTerm, err = c.storage.Term(last)
	}
	if err != nil {
		c.fail(err)
	}
	return l
}

// compare looks whether a voter or learner that was started anew still has what it
// acknowledged to this leader. If not, its disk went back to an earlier state, or
// holds a copy of one: the log is lost, and its raft ID with it.
func (c *Core) compare(n id.Node, p *peer) {
	x := p.log.GetRaftId()
	if c.lead == nil || x == 0 || nodeOf(x) != n || c.cfg.faults.noCompare {
		return
	}
	pr := c.rn.Status().Progress[x]
	if pr.Match == 0 || p.log.GetTerm() >= c.lead.term && p.log.GetLastIndex() >= pr.Match {
		return
	}
	c.notice("%s has an older log than it acknowledged (up to entry %d, not %d): it gets a new one",
		nodesText([]id.Node{n}), p.log.GetLastIndex(), pr.Match)
	p.outdated = x
	if slices.Contains(raftIDs(c.rep.conf), x) {
		c.lost[x] = true
		c.lead.announced = false
	}
}

// receiveOutdated takes the word of the leader that this node's log has less than
// was acknowledged with it.
func (c *Core) receiveOutdated(from id.Node, m *Message) {
	if m.GetOutdated() == c.raftID && c.raftID != 0 && c.lead == nil && m.GetHeard() == c.peer(from).given {
		c.notice("this node's copy of the cluster's state is older than what it acknowledged to node %d: "+
			"its disk was rolled back or copied from another machine; fetching a new copy", from)
		c.leaveRaft()
	}
}
