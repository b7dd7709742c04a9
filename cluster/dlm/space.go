package dlm

import (
	"fmt"
	"hash/crc32"
	"net/netip"
	"slices"
	"time"

	"ssi/internal/id"
)

// life is one of a node.
type life struct {
	Node        id.Node        `json:"node"`
	Incarnation id.Incarnation `json:"incarnation"`
}

// peer is a member of a lockspace.
type peer struct {
	life
	Addr     netip.Addr    `json:"addr"`
	Tunnel   bool          `json:"tunnel,omitempty"` // Addr is in it
	Watchdog time.Duration `json:"watchdog"`         // after which it is reset, unless it has a lease
	Stopped  uint64        `json:"stopped"`          // the last round for which it stopped its kernel
	Started  uint64        `json:"started"`          // and started it
}

// space is a lockspace as the registry has it; one without members is not there.
type space struct {
	Name    string   `json:"name"`
	Round   uint64   `json:"round"`
	Epoch   id.Epoch `json:"epoch"` // of the membership: who knows an older one cannot tell who is dead
	Members []peer   `json:"members"`
}

// spaceID is the number by which the kernels know a lockspace.
func spaceID(name string) uint32 { return max(crc32.ChecksumIEEE([]byte(name)), 1) }

// phase is where the kernel of this node stands with a lockspace.
type phase string

const (
	absent  phase = ""
	joining phase = "joining" // it waits to be let in
	joined  phase = "joined"
	leaving phase = "leaving" // it waits to be let out
)

// turn is what this daemon did last to a lockspace of the kernel. That must be started once after a stop: a second
// start leaves the recovery of the first waiting for ever (fs/dlm/member.c, dlm_ls_start).
type turn struct {
	round   uint64 // in which it was stopped
	started bool
}

// outlook is what a node knows beside the record.
type outlook struct {
	self   peer
	turns  map[string]turn
	epoch  id.Epoch
	dead   func(life) bool // in that epoch
	fenced func(peer) bool // it is dead, and surely writes no more
}

// step is what a node does, in this order; after a failure it does not go on.
type step struct {
	behind  bool   // nothing, with any lockspace, until it knows a newer membership
	lost    bool   // reset the machine: the others go on without it
	stop    bool   // stop the kernel's lockspace
	refuse  error  // do not let the kernel in
	release bool   // let it out
	start   bool   // start it with the members of the record
	admit   bool   // let it in
	write   *space // replace the record, unless it has changed
}

func (s space) index(l life) int {
	return slices.IndexFunc(s.Members, func(p peer) bool { return p.life == l })
}

// next is what a node has to do whose kernel has the lockspace name in a phase. The record may be old, but must have
// all that this node wrote.
func (s space) next(name string, at phase, o outlook) step {
	i := s.index(o.self.life)
	some := func(is func(peer) bool) bool { return slices.ContainsFunc(s.Members, is) }
	switch {
	case o.epoch < s.Epoch:
		return step{behind: true}
	case at == joining && s.Name != name:
		return step{refuse: fmt.Errorf("its name has the same checksum as %q: choose another name", s.Name)}
	case i < 0 && at == joined:
		return step{lost: true}
	case i < 0 && at == leaving:
		return step{release: true}
	case i >= 0 && (at == leaving || at == absent || at == joining && s.Members[i].Started > 0):
		return step{stop: at == leaving, write: s.with(o, slices.Delete(slices.Clone(s.Members), i, i+1))}
	case some(o.fenced):
		return step{stop: i >= 0, write: s.with(o, slices.DeleteFunc(slices.Clone(s.Members), o.fenced))}
	case some(func(p peer) bool { return o.dead(p.life) }):
		return step{stop: i >= 0}
	case at == absent:
		return step{}
	case i < 0:
		return s.join(o)
	case s.Members[i].Stopped < s.Round:
		s.Members = slices.Clone(s.Members)
		s.Members[i].Stopped = s.Round
		return step{stop: true, write: &s}
	case s.Members[i].Started < s.Round && !some(func(p peer) bool { return p.Stopped < s.Round }):
		if o.turns[name].round != s.Round { // an earlier daemon may have started it
			return step{write: s.with(o, s.Members)}
		}
		s.Members = slices.Clone(s.Members)
		s.Members[i].Started = s.Round
		return step{start: !o.turns[name].started, admit: at == joining, write: &s}
	}
	return step{}
}

// join waits for the end of the round: so every kernel has seen a node go before it comes again.
func (s space) join(o outlook) step {
	for _, p := range s.Members {
		if p.Tunnel != o.self.Tunnel || p.Addr.Is4() != o.self.Addr.Is4() {
			return step{refuse: fmt.Errorf("node %d is at %s and this one at %s, in another network: "+
				"reboot the one that started before `root` or `tunnel` was changed", p.Node, p.Addr, o.self.Addr)}
		}
		if p.Started < s.Round {
			return step{}
		}
	}
	return step{write: s.with(o, append(slices.Clone(s.Members), o.self))}
}

// with begins a round with these members.
func (s space) with(o outlook, members []peer) *space {
	return &space{Name: s.Name, Round: s.Round + 1, Epoch: o.epoch, Members: members}
}

// deaths says when each dead member of a lockspace is surely fenced, by the clock of this node.
type deaths map[life]time.Duration

// update is the deaths among members, which are known at the time now. See the package doc for the factor; a tenth
// more is for clocks that drift.
func (d deaths) update(members []peer, dead func(life) bool, now time.Duration) deaths {
	next := deaths{}
	for _, p := range members {
		if due, ok := d[p.life]; ok {
			next[p.life] = due
		} else if dead(p.life) {
			next[p.life] = now + 2*(p.Watchdog+p.Watchdog/10)
		}
	}
	return next
}

func (d deaths) fenced(now time.Duration) func(peer) bool {
	return func(p peer) bool {
		due, ok := d[p.life]
		return ok && now >= due
	}
}
