package relay

import (
	"time"

	"ssi/internal/id"
)

// shares records that arriving processes get the substitute of a link from a process that already has it.
type shares struct {
	pending int
	ended   time.Time // of the last one
}

// LentTo returns the links that have the pipe fd for a user's processes on node n, by their numbers there.
func (m *Migrations) LentTo(n id.Node, fd int, uid uint32) (numbers []uint64) {
	own := identify(fd)
	m.relay.mu.Lock()
	defer m.relay.mu.Unlock()
	for _, l := range m.relay.links {
		if l.fixed() && l.inode == own && l.node() == n && l.call.Who.UID == uid {
			numbers = append(numbers, l.remoteNumber())
		}
	}
	return numbers
}

// BeginShare returns a running, Movable link whose substitute is to get another process, or nil. EndShare must
// follow when that process has the substitute, or never will.
func (m *Migrations) BeginShare(number uint64) *Link {
	m.relay.mu.Lock()
	l := m.relay.links[number]
	if m.relay.mu.Unlock(); l == nil || !l.Movable() {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.halted != nil || l.ctx.Err() != nil {
		return nil
	}
	l.shares.pending++
	return l
}

// EndShare ends a BeginShare.
func (l *Link) EndShare() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.shares.pending--
	l.shares.ended = time.Now()
}

// SharedSince reports whether a process may have got the substitute of a link after t. A search for its users may
// then have missed that process. The result is final while the link is halted.
func (l *Link) SharedSince(t time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.shares.pending > 0 || l.shares.ended.After(t)
}

// Inode is that of the pipe or socket at this end of the link.
func (l *Link) Inode() uint64 { return l.inode.inode }
