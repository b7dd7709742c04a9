package dsm

import (
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/ipc/coherence"
)

// visit is the home's record of a member that can be resynchronized; see resync.go.
type visit struct {
	stamp
	loans     map[coherence.Page]uint64 // the pages that it may write, with the numbers of their grants
	suspended bool                      // messages to it are dropped
	received  uint64                    // the number of grants that it has reported since
	waiting   bool                      // it has returned its pages, and waits for registerAll
}

func newVisit(token uint64) *visit {
	return &visit{token: token, loans: map[coherence.Page]uint64{}}
}

// receiveAtHome handles a message about o, which is nil if this node has no object of that name.
func (s *Service) receiveAtHome(o *Object, from id.Node, name string, m coherence.Message) {
	var v *visit
	if o != nil {
		v = o.visits[from]
	}
	switch known := v != nil && v.token == m.N; {
	case m.Kind == acknowledge:
		s.link(from).send("", coherence.Message{Kind: acknowledgement})
	case m.Kind == resuming && known && len(m.Data) == 8:
		v.suspended, v.waiting, v.received = true, false, binary.BigEndian.Uint64(m.Data)
	case m.Kind == resuming:
		s.link(from).send(name, coherence.Message{Kind: unknownVisit, N: m.N})
	case m.Kind == returned && known:
		o.resumeVisit(from)
	case m.Kind == notVisiting && known:
		o.expel(from)
	case m.Kind == coherence.Join && (o == nil || s.withheld != nil && s.withheld(name)):
		s.link(from).send(name, coherence.Message{Kind: refused, N: uint64(unix.ENOENT)})
	case m.Kind == coherence.Join:
		if v != nil {
			o.expel(from)
		}
		o.offers[from] = m.N
		o.admit(from)
	case o == nil || o.home == nil:
	case v != nil && v.suspended && v.loans[coherence.Page(m.N)] > v.received: // a copy from an earlier loan
	default:
		if o.used = time.Now(); m.Kind == coherence.Leave {
			o.endVisit(from)
			o.doubt() // the owner of a robust mutex may have exited there
		}
		o.home.Receive(from, m)
	}
}

// beginVisit records a node that joins, if it has offered a token.
func (o *Object) beginVisit(n id.Node) {
	if v := newVisit(o.offers[n]); v.token != 0 {
		err := o.journal.setStamp(nodeStampAt(n), v.stamp)
		if o.complain(err); err == nil {
			o.visits[n] = v
		}
	}
}

func (o *Object) endVisit(n id.Node) {
	if v := o.visits[n]; v != nil {
		_ = o.journal.setStamp(nodeStampAt(n), stamp{})
		delete(o.visits, n)
		for p := range v.loans {
			o.endTransit(p)
		}
	}
}

// sendFromHome sends a message of the directory. A page that it grants for writing leaves the file here.
func (o *Object) sendFromHome(to id.Node, m coherence.Message) {
	v, send := o.visits[to], o.send
	if p := coherence.Page(m.N); m.Kind == coherence.Grant && m.Access == coherence.Write {
		mark := byte(markAway)
		if v != nil && o.recordLoan(v, p, m.Data) {
			mark, send = markLent, o.sendPage
		}
		_ = o.mark(p, mark) // see memory.Leaves
		o.drop(p)
	} else if m.Kind == coherence.Joined && v != nil {
		m.Access = resumable
	} else if m.Kind == coherence.Size && m.N < o.size {
		o.complain(o.journal.setShrink(o.size, m.N))
	}
	if v == nil || !v.suspended {
		send(to, m)
	}
}

// recordLoan counts a write grant, and reports whether the journal has it.
func (o *Object) recordLoan(v *visit, p coherence.Page, data []byte) bool {
	v.grants++
	v.loans[p] = v.grants
	return o.journal.save(p, data) == nil && o.journal.setStamp(pageStampAt(p), v.stamp) == nil
}

func (o *Object) suspendVisit(n id.Node) {
	v := o.visits[n]
	v.suspended, v.waiting = true, false
	o.send(n, coherence.Message{Kind: stillVisiting, N: v.token})
}

// resumeVisit lets a member start afresh when it has returned all its pages. It stays suspended until the processes
// here are registered, because services may have mapped the object while no iod guarded it.
func (o *Object) resumeVisit(n id.Node) {
	v := o.visits[n]
	for len(v.loans) > 0 { // a page that comes back may be granted to one of the member's old requests
		for _, p := range slices.Sorted(maps.Keys(v.loans)) {
			missed := v.loans[p] > v.received && o.markOf(p) == markLent
			if delete(v.loans, p); !missed {
				continue
			}
			if data, ok := o.journal.load(p); ok {
				o.transits[p] = &transit{} // memory.Put discards the copy
				o.home.Receive(n, coherence.Message{Kind: coherence.Return, N: uint64(p), Data: data})
			}
		}
	}
	o.remove(n)
	v.suspended, v.waiting, v.grants = !o.registered, !o.registered, v.received
	o.home.Receive(n, coherence.Message{Kind: coherence.Join})
	if v.waiting {
		o.begin()
	}
}

// recoverVisits reads the visits of the previous iod. Of the pages that are away, it returns those that none has.
func (o *Object) recoverVisits(away []coherence.Page) (lost []coherence.Page) {
	byToken := map[uint64]*visit{}
	for n := id.Node(1); n <= id.MaxNode; n++ {
		if token := o.journal.stamp(nodeStampAt(n)).token; token != 0 {
			v := newVisit(token)
			v.suspended, o.visits[n], byToken[token] = true, v, v
		} else if o.journal.stamp(nodeStampAt(n)) == joining() {
			o.awaitJoin(n)
		}
	}
	for _, p := range away {
		if loan := o.journal.stamp(pageStampAt(p)); o.markOf(p) == markLent && byToken[loan.token] != nil {
			byToken[loan.token].loans[p] = loan.grants
		} else {
			lost = append(lost, p)
		}
	}
	return lost
}

// newDirectory returns a directory that has the object's visits and their loans.
func (o *Object) newDirectory(lost []coherence.Page) *coherence.Home {
	m := &struct{ coherence.Memory }{replay{}}
	home := coherence.NewHome(m, o.size, lost)
	for n, v := range o.visits {
		home.Receive(n, coherence.Message{Kind: coherence.Join})
		for p := range v.loans {
			home.Receive(n, coherence.Message{Kind: coherence.Want, N: uint64(p), Access: coherence.Write})
		}
	}
	m.Memory = memory{o}
	return home
}

// replay is a memory on which grants have no effect.
type replay struct{ coherence.Memory }

func (replay) Send(id.Node, coherence.Message)            {}
func (replay) Stop(coherence.Page, coherence.Access) bool { return true }
func (replay) Get(coherence.Page) ([]byte, bool)          { return nil, true }
func (replay) Leaves(coherence.Page) bool                 { return true }
func (replay) Drop(coherence.Page)                        {}
