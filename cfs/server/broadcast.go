package server

import (
	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

// broadcast is a request that is answered once other nodes have acknowledged an event.
type broadcast struct {
	link    *link
	request rpc.Request
	file    rpc.Entry // the attributes for the event
	// unacknowledged maps each session that has yet to acknowledge to the link on which it was last notified.
	unacknowledged map[*session]*link
	positive       uint64 // the nodes that answered yes, or are too old to answer
}

// broadcasts holds the pending broadcasts by the tag of their events.
type broadcasts struct {
	pending map[uint64]*broadcast
	lastTag uint64
}

// broadcast forwards a request to the other nodes that use its file in some way. Use 0 selects all nodes.
func (s *Server) broadcast(l *link, r *rpc.Request, use rpc.Use) {
	entry, err := s.describe(r.File, nil)
	if err != nil {
		s.answer(l, r, &rpc.Reply{}, err)
		return
	}
	s.startBroadcast(l, r, entry, func(c *session) bool {
		return (c != l.session || r.Op == rpc.RevokeOpens) && c.uses[r.File]&use == use
	})
}

// startBroadcast forwards a request to the selected sessions.
func (s *Server) startBroadcast(l *link, r *rpc.Request, entry rpc.Entry, selected func(*session) bool) {
	if len(s.broadcasts.pending) >= maxWaiting {
		s.answer(l, r, &rpc.Reply{}, unix.ENOMEM)
		return
	}
	b := &broadcast{link: l, request: rpc.Request{Op: r.Op, Tag: r.Tag, File: r.File, Offset: r.Offset},
		file: rpc.Entry{File: r.File, Attr: entry.Attr}, unacknowledged: map[*session]*link{}}
	for _, c := range s.sessions {
		if selected(c) {
			b.unacknowledged[c] = nil
		}
	}
	s.broadcasts.lastTag++
	s.broadcasts.pending[s.broadcasts.lastTag] = b
	s.advanceBroadcast(s.broadcasts.lastTag)
}

// acknowledge handles Acknowledge.
func (s *Server) acknowledge(l *link, r *rpc.Request) {
	if b := s.broadcasts.pending[r.Offset]; b != nil {
		delete(b.unacknowledged, l.session)
		b.positive += min(r.Length, 1)
		s.advanceBroadcast(r.Offset)
	}
}

// advanceBroadcast notifies the nodes that have a new connection, and answers the request when no node is left.
func (s *Server) advanceBroadcast(tag uint64) {
	b := s.broadcasts.pending[tag]
	if !b.link.current() { // the client repeats the request on its next connection
		delete(s.broadcasts.pending, tag)
		return
	}
	event := b.request
	event.Tag = tag
	for c, notified := range b.unacknowledged {
		switch l := c.link; {
		case s.sessions[c.node] != c:
			delete(b.unacknowledged, c)
		case l != nil && !l.features.Has(rpc.Sharing):
			delete(b.unacknowledged, c)
			b.positive++
		case l != nil && l.serving && l != notified:
			b.unacknowledged[c] = l
			s.tell(c.node, &rpc.Reply{Kind: rpc.News, Events: []rpc.Request{event}, Entries: []rpc.Entry{b.file}})
		}
	}
	if len(b.unacknowledged) == 0 {
		delete(s.broadcasts.pending, tag)
		entry := rpc.Entry{File: event.File, Others: s.uses(event.File, b.link.session)}
		s.answer(b.link, &b.request, &rpc.Reply{Entries: []rpc.Entry{entry}, Count: b.positive}, nil)
		b.link.FlushSoon()
		if event.Op == rpc.RevokeOpens && b.positive == 0 {
			s.endDamage(event.File)
		}
	}
}

// advanceBroadcasts accounts for the nodes that have reconnected or were evicted.
func (s *Server) advanceBroadcasts() {
	for tag := range s.broadcasts.pending {
		s.advanceBroadcast(tag)
	}
}
