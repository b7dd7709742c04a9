package coherence

import (
	"maps"
	"slices"

	"ssi/internal/id"
)

// Member is a node that takes part in an object of another one. It is made when Joined has come.
type Member struct {
	memory   Memory
	home     id.Node
	has      map[Page]Access
	asked    map[Page]bool
	recalled map[Page]Access // not yet answered; what it may keep
}

// NewMember has no pages.
func NewMember(home id.Node, memory Memory) *Member {
	return &Member{memory: memory, home: home, has: map[Page]Access{}, asked: map[Page]bool{},
		recalled: map[Page]Access{}}
}

// Access implements Party.
func (m *Member) Access(p Page) Access { return m.has[p] }

// Has is the pages to which it has access, in order.
func (m *Member) Has() []Page { return slices.Sorted(maps.Keys(m.has)) }

// Count is how many those are.
func (m *Member) Count() int { return len(m.has) }

// Want implements Party.
func (m *Member) Want(p Page, a Access) {
	if !m.asked[p] {
		m.asked[p] = true
		m.memory.Send(m.home, Message{Kind: Want, N: uint64(p), Access: a})
	}
}

// Resize implements Party.
func (m *Member) Resize(size uint64, grow bool) {
	m.memory.Send(m.home, Message{Kind: resizeKind(grow), N: size})
}

// Receive implements Party.
func (m *Member) Receive(_ id.Node, msg Message) {
	switch p := Page(msg.N); msg.Kind {
	case Grant:
		delete(m.asked, p)
		ok := msg.Access != None && (m.has[p] != None || m.memory.Put(p, msg.Data))
		if ok {
			m.has[p] = msg.Access
		} else if msg.Access == Write {
			m.memory.Send(m.home, Message{Kind: Return, N: msg.N, Data: msg.Data})
		} else if m.has[p] == Read { // else who wants to write to it would ask for ever
			m.drop(p)
		}
		m.memory.Arrived(p, ok)
	case Recall:
		m.recalled[p] = msg.Access
		m.yield(p)
	case Size:
		maps.DeleteFunc(m.has, func(p Page, _ Access) bool { return p >= Pages(msg.N) })
		m.memory.Truncate(msg.N)
		m.memory.Send(m.home, Message{Kind: Sized})
	case Resized:
		m.memory.Resized()
	}
}

// Retry implements Party.
func (m *Member) Retry() {
	for _, p := range slices.Sorted(maps.Keys(m.recalled)) {
		m.yield(p)
	}
}

func (m *Member) yield(p Page) {
	if had, data, ok := m.lower(p, m.recalled[p]); ok {
		delete(m.recalled, p)
		m.memory.Send(m.home, Message{Kind: Yield, N: uint64(p), Access: had, Data: data})
	}
}

// lower keeps no more than some access to a page. It returns what it had, and the data if that was Write.
func (m *Member) lower(p Page, keep Access) (had Access, data []byte, ok bool) {
	if had = m.has[p]; had <= keep {
		return had, nil, true
	}
	if !m.memory.Stop(p, had) {
		return had, nil, false
	}
	if had == Write {
		if data, ok = m.memory.Get(p); !ok {
			m.memory.Send(m.home, Message{Kind: Lose, N: uint64(p)})
			had, keep = None, None
		}
	}
	if m.has[p] = keep; keep == None {
		m.drop(p)
	}
	return had, data, true
}

func (m *Member) drop(p Page) {
	delete(m.has, p)
	m.memory.Drop(p)
}

// Evict gives a page up, unless Memory.Stop says no.
func (m *Member) Evict(p Page) {
	if had, data, ok := m.lower(p, None); ok && had == Write {
		m.memory.Send(m.home, Message{Kind: Return, N: uint64(p), Data: data})
	}
}

// Distrust forgets the pages that it only reads. It is for a node that cannot hear its home: that may take it for
// dead, and let others write them.
func (m *Member) Distrust() {
	for _, p := range m.Has() {
		if m.has[p] == Read {
			m.drop(p)
		}
	}
}

// Leave ends its part, if it has no page and waits for none.
func (m *Member) Leave() bool {
	if len(m.has)+len(m.asked) > 0 {
		return false
	}
	m.memory.Send(m.home, Message{Kind: Leave})
	return true
}
