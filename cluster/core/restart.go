package core

import (
	"maps"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"ssi/internal/id"
)

// After a start of the machine nothing there can tell whether the disk went back to
// an earlier state (a snapshot of a virtual machine, a restored backup). Then this
// voter has forgotten entries that it acknowledged, and votes that it gave, and could
// help to elect a leader without them. So it first compares its log with those of
// so many others that whatever it ever helped to decide is known to one of them: as
// Viewstamped Replication does ("Viewstamped Replication Revisited", 4.3). From then
// on it votes for nobody who has less than they have. Who is away is waited for
// Timing.VoterGrace, so that a cluster starts without its dead.

// restart is what a voter remembers of its start.
type restart struct {
	greetAt time.Duration // when to ask the others again
}

// floor is what a voter that was started requires of a leader.
type floor struct {
	term           uint64 // votes up to it may have been given
	logTerm, index uint64 // last entry of the newest log
	until          time.Duration
}

// tickRestart ends the comparison when it is complete, or took too long.
func (c *Core) tickRestart() {
	late := c.now >= c.startAt+c.t.VoterGrace
	if c.rep.index < c.rn.BasicStatus().GetCommit() && !late {
		return // the voters are not known yet
	}
	if missing := c.uncompared(); (len(missing) > 0 || c.moved()) && !late {
		if c.now >= c.restart.greetAt {
			c.restart.greetAt = c.now + 2*c.t.Heartbeat
			for _, n := range missing {
				c.msg(n, 0)
			}
		}
		return
	} else if late && len(missing) > 0 {
		c.notice("%s did not report within %v what %s committed with this node; continuing without that report",
			nodesText(missing),
			c.t.VoterGrace, plural(missing, "it", "they"))
	}
	c.restart = nil
	c.floor = floor{term: c.rn.BasicStatus().GetTerm(), until: c.startAt + c.t.VoterGrace}
	var newest uint64 // raft ID of who has the newest term
	for _, n := range slices.Sorted(maps.Keys(c.peers)) {
		l := c.peers[n].log
		if l.GetRaftId() == 0 || n == c.cfg.Self {
			continue
		}
		if l.GetTerm() > c.floor.term {
			c.floor.term, newest = l.GetTerm(), l.GetRaftId()
		}
		if newer(l.GetLastTerm(), l.GetLastIndex(), c.floor.logTerm, c.floor.index) {
			c.floor.logTerm, c.floor.index = l.GetLastTerm(), l.GetLastIndex()
		}
	}
	if newest != 0 { // raft learns a term from any answer
		c.step(func() {
			_ = c.rn.Step(&raftpb.Message{Type: raftpb.MsgHeartbeatResp.Enum(), From: new(newest), To: new(c.raftID),
				Term: new(c.floor.term)})
		})
	}
	c.planCampaign(0)
}

// moved reports whether this node has another address than the log knows. It may run
// on a copy of the state of a machine that lives, so it must not vote with it; the
// leader gives it a vote of its own.
func (c *Core) moved() bool {
	known := c.rep.members.Get(c.cfg.Self).Info.Addr
	return known != "" && known != c.cfg.Info.Addr && len(c.voters()) > 1
}

func newer(term, index, thanTerm, thanIndex uint64) bool {
	return term > thanTerm || term == thanTerm && index > thanIndex
}

// uncompared is the nodes whose logs are still to be compared with that of this one;
// nil when it knows enough. A voter that lost its log has nothing to compare. Where
// such are missing, all other nodes are asked: one may have become a voter since.
func (c *Core) uncompared() []id.Node {
	silent := func(n id.Node) bool {
		p := c.peer(n)
		older := p.run == 0 && c.met[n] > 0 // its version does not say
		return n != c.cfg.Self && !older && (!p.hears || p.log == nil)
	}
	var missing []id.Node
	enough := true
	for _, conf := range [][]uint64{c.rep.conf.GetVoters(), c.rep.conf.GetVotersOutgoing()} {
		if len(conf) > 0 && !slices.Contains(conf, c.raftID) { // it may have got its vote since
			conf = append(slices.Clone(conf), c.raftID)
		}
		compared := 0
		for _, x := range conf {
			n := nodeOf(x)
			if silent(n) {
				missing = append(missing, n)
			} else if p := c.peer(n); x != c.raftID && (p.run == 0 || p.log.GetRaftId() == x) {
				compared++
			}
		}
		quorum := len(conf)/2 + 1
		enough = enough && compared >= min(len(conf)-1, len(conf)-quorum+1)
	}
	if enough {
		return nil
	}
	for _, n := range c.View().Nodes {
		if silent(n.Node) && !n.Left {
			missing = append(missing, n.Node)
		}
	}
	slices.Sort(missing)
	return slices.Compact(missing)
}

// mayStand reports whether this node's own log is as new as those.
func (c *Core) mayStand() bool {
	if c.now >= c.floor.until {
		return true
	}
	own := c.ownLog()
	return c.mayLead(own.GetLastTerm(), own.GetLastIndex())
}

// behind reports whether another node has said that more is decided than this node
// has: its disk went back to an earlier state.
func (c *Core) behind() bool {
	last := c.ownLog().GetLastIndex()
	for _, p := range c.peers {
		if p.hears && p.log.GetCommit() > last {
			return true
		}
	}
	return false
}

// mayLead reports whether a log is as new as those that this voter compared its own
// with.
func (c *Core) mayLead(logTerm, index uint64) bool {
	return c.now >= c.floor.until || !newer(c.floor.logTerm, c.floor.index, logTerm, index)
}
