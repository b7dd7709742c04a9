package server

import (
	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

// growth is a Grown request that waits for the acknowledgements of other nodes.
type growth struct {
	link    *link
	request rpc.Request
	size    uint64
	// unacknowledged maps each session that has yet to acknowledge to the link on which it was last notified.
	unacknowledged map[*session]*link
}

// growths holds the pending Grown requests by the tag of their events.
type growths struct {
	pending map[uint64]*growth
	lastTag uint64
}

// grown starts to answer Grown.
func (s *Server) grown(l *link, r *rpc.Request) {
	entry, err := s.describe(r.File, nil)
	if len(s.growths.pending) >= maxWaiting {
		err = unix.ENOMEM
	}
	if err != nil {
		s.answer(l, r, &rpc.Reply{}, err)
		return
	}
	g := &growth{l, rpc.Request{Op: r.Op, Tag: r.Tag, File: r.File}, entry.Attr.Size, map[*session]*link{}}
	for _, c := range s.sessions {
		if c != l.session && c.uses[r.File]&rpc.Open != 0 {
			g.unacknowledged[c] = nil
		}
	}
	s.growths.lastTag++
	s.growths.pending[s.growths.lastTag] = g
	s.advanceGrowth(s.growths.lastTag)
}

// sizeSet handles SizeSet.
func (s *Server) sizeSet(l *link, tag uint64) {
	if g := s.growths.pending[tag]; g != nil {
		delete(g.unacknowledged, l.session)
		s.advanceGrowth(tag)
	}
}

// advanceGrowth notifies the nodes that have a new connection, and answers the request when no node is left.
func (s *Server) advanceGrowth(tag uint64) {
	g := s.growths.pending[tag]
	if !g.link.current() { // the client repeats the request on its next connection
		delete(s.growths.pending, tag)
		return
	}
	for c, notified := range g.unacknowledged {
		switch l := c.link; {
		case s.sessions[c.node] != c, l != nil && !l.features.Has(rpc.Sharing):
			delete(g.unacknowledged, c)
		case l != nil && l.serving && l != notified:
			g.unacknowledged[c] = l
			s.tell(c.node, &rpc.Reply{Kind: rpc.News,
				Events: []rpc.Request{{Op: rpc.Grown, Tag: tag, File: g.request.File, Length: g.size}}})
		}
	}
	if len(g.unacknowledged) == 0 {
		delete(s.growths.pending, tag)
		entry := rpc.Entry{File: g.request.File, Others: s.uses(g.request.File, g.link.session)}
		s.answer(g.link, &g.request, &rpc.Reply{Entries: []rpc.Entry{entry}}, nil)
		g.link.FlushSoon()
	}
}

// advanceGrowths accounts for the nodes that have reconnected or were evicted.
func (s *Server) advanceGrowths() {
	for tag := range s.growths.pending {
		s.advanceGrowth(tag)
	}
}
