package dsm

import (
	"encoding/binary"
	"math"
	"math/rand/v2"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/ipc/coherence"
)

// stay is a member's record of its visit; see resync.go.
type stay struct {
	stamp
	resumable bool // both sides have recorded the token
	granted   bool // a write grant is being handled
	suspended bool // requests wait for Joined
	returning bool // returned has not been sent yet
	pending   []coherence.Page
}

// receiveAsMember handles a message about o, which is nil if this node has no object of that name.
func (s *Service) receiveAsMember(o *Object, from id.Node, name string, m coherence.Message) {
	switch known := o != nil && o.stay.resumable && o.stay.token == m.N; {
	case m.Kind == stillVisiting && !known:
		s.link(from).send(name, coherence.Message{Kind: notVisiting, N: m.N})
	case m.Kind == unknownVisit && known:
		o.part(from, ErrLost)
	case o == nil:
	case o.member != nil && !o.stay.suspended:
		if m.Kind == coherence.Grant {
			s.membership.setWake(s.membership.until)
		}
		o.stay.granted = m.Kind == coherence.Grant && m.Access == coherence.Write
		o.member.Receive(from, m)
	case m.Kind == coherence.Joined: // what comes before is for an earlier visit
		o.joined(m)
	case m.Kind == noted:
		memory{o}.Truncate(m.N)
		o.noted = true
		o.announce()
	case m.Kind == refused:
		o.lose(unix.Errno(m.N))
	}
}

// joining returns the stamp of a node that waits for Joined. It may already run a process that has migrated there.
func joining() stamp { return stamp{grants: 1} }

// sendJoin asks the home for a new visit.
func (o *Object) sendJoin() {
	o.complain(o.journal.setStamp(nodeStampAt(o.Key.Home), joining()))
	o.stay.stamp = stamp{token: 1 + rand.Uint64N(math.MaxInt64)}
	o.send(o.Key.Home, coherence.Message{Kind: coherence.Join, N: o.stay.token})
}

func (o *Object) newMember() {
	o.member = coherence.NewMember(o.Key.Home, memory{o})
	o.party, o.evicting = o.member, nil
}

func (o *Object) joined(m coherence.Message) {
	o.stay.suspended, o.stay.resumable = false, m.Access == resumable && o.saveStay() == nil
	if !o.stay.resumable {
		o.complain(o.journal.setStamp(nodeStampAt(o.Key.Home), stamp{}))
	}
	o.newMember()
	memory{o}.Truncate(m.N)
	for p := range o.waiting { // a waiter that needs more asks again
		o.member.Want(p, coherence.Read)
	}
	o.wakeAll()
	o.announce()
}

func (o *Object) saveStay() error { return o.journal.setStamp(nodeStampAt(o.Key.Home), o.stay.stamp) }

// recordGrant counts a write grant before any process uses it. If the page cannot be marked, a restart loses it.
func (o *Object) recordGrant(p coherence.Page, stored bool) {
	if o.stay.granted = false; !o.stay.resumable {
		return
	}
	mark := byte(0)
	if stored {
		mark = markOwned
	}
	o.complain(o.mark(p, mark))
	o.endTransit(p)
	o.stay.grants++
	_ = o.saveStay() // it has succeeded before
}

// recordReturn saves a page before the member gives up write access. If that fails, a restart may lose the page.
func (o *Object) recordReturn(p coherence.Page, data []byte, readable bool) {
	mark := byte(0)
	if readable && o.journal.save(p, data) == nil {
		mark = markSent
	}
	_ = o.mark(p, mark) // else it has no mark
}

// sendFromMember sends a message of the coherence protocol.
func (o *Object) sendFromMember(m coherence.Message) {
	switch {
	case o.stay.suspended: // joined repeats the requests
	case o.stay.resumable && (m.Kind == coherence.Return || m.Kind == coherence.Yield && m.Access == coherence.Write):
		o.sendPage(o.Key.Home, m)
	default:
		o.send(o.Key.Home, m)
	}
}

// recoverStay reads the visit of the previous iod, and reports whether there is one, or one was requested.
func (o *Object) recoverStay(marked []coherence.Page) bool {
	if o.marks != nil {
		o.stay.stamp = o.journal.stamp(nodeStampAt(o.Key.Home))
	}
	if o.stay.resumable = o.stay.token != 0; o.stay.resumable {
		o.size = o.length()
		o.keepOwned(marked)
	}
	return o.stay.resumable || o.stay.stamp == joining()
}

// keepOwned suspends the member, and drops all pages except those of which it has the only copy.
func (o *Object) keepOwned(marked []coherence.Page) {
	o.stay.suspended = true
	o.newMember()
	clear(o.transits)
	from := int64(0)
	for _, p := range marked {
		if at := int64(p) * pageSize; o.markOf(p) == markOwned {
			o.punch(from, at-from)
			from = at + pageSize
		}
	}
	o.punch(from, math.MaxInt64-from)
	o.doubt()
}

// suspend starts the member's part of a resynchronization.
func (o *Object) suspend() {
	marked, err := o.marked()
	if err != nil {
		o.part(o.Key.Home, err)
		return
	}
	o.keepOwned(marked)
	o.stay.returning, o.stay.pending = true, marked
	o.send(o.Key.Home, coherence.Message{Kind: resuming, N: o.stay.token,
		Data: binary.BigEndian.AppendUint64(nil, o.stay.grants)})
	o.returnPages()
}

// returnPages sends as many pending pages as it can. tidy calls it again.
func (o *Object) returnPages() {
	l := o.s.link(o.Key.Home)
	for ; len(o.stay.pending) > 0; o.stay.pending = o.stay.pending[1:] {
		p, get := o.stay.pending[0], o.journal.load
		if len(l.queue) >= maxQueued {
			l.blocked[o] = true
			return
		}
		if o.markOf(p) == markOwned {
			if get = (memory{o}).Get; !(memory{o}).Stop(p, coherence.Write) {
				return
			}
		}
		if data, ok := get(p); ok {
			o.sendPage(o.Key.Home, coherence.Message{Kind: coherence.Return, N: uint64(p), Data: data})
		}
		o.drop(p)
	}
	o.stay.returning = false
	o.send(o.Key.Home, coherence.Message{Kind: returned, N: o.stay.token})
}
