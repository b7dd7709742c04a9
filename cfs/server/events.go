package server

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

const (
	// eventTime is how long events are gathered: many writes to one file are one.
	eventTime = 5 * time.Millisecond
	// maxEvents fit into a message, however long their names are.
	maxEvents = 32
)

// announce tells the other nodes of a change, if they have one of its inodes: somebody there may watch it by
// inotify(7). after is the entries of the answer.
func (s *Server) announce(by *link, r *rpc.Request, after []rpc.Entry) {
	if len(s.sessions) == 1 || r.Op == rpc.Create && r.Name == "" {
		return
	}
	e := rpc.Request{Op: r.Op, File: r.File, Dir: r.Dir, ToDir: r.ToDir, Other: r.Other, Parent: r.Parent,
		Name: r.Name, ToName: r.ToName, Flags: r.Flags, Mode: r.Mode}
	for _, left := range after {
		if left.File == r.Other || left.File == r.File && r.Op == rpc.Unlink {
			e.Length = uint64(left.Attr.Nlink)
		}
	}
	files := append(r.Files(), r.Parent)
	for _, c := range s.sessions {
		l := c.link
		if l == nil || l == by || !l.serving || !slices.ContainsFunc(files, func(h rpc.Handle) bool {
			return c.uses[h]&rpc.Known != 0 || s.tokens.Held(c.node, h) != token.None
		}) {
			continue
		}
		s.addEvent(l, &e)
		if r.Op == rpc.Rename && (rpc.Type(r.File) == unix.S_IFDIR || rpc.Type(r.Other) == unix.S_IFDIR) {
			s.sendEvents(l) // ahead of the next grant for the directory
		}
	}
}

// remind asks the nodes that have a removed directory to let go of it. One may have missed the event, and its kernel
// would keep the name until somebody looks at the parent.
func (s *Server) remind(dir rpc.Handle) {
	for _, c := range s.sessions {
		if l := c.link; l != nil && l.serving && c.uses[dir]&rpc.Known != 0 {
			s.addEvent(l, &rpc.Request{Op: rpc.Release, File: dir})
		}
	}
}

func (s *Server) addEvent(l *link, e *rpc.Request) {
	switch n := len(l.events); {
	case n > 0 && e.Op == rpc.Write && l.events[n-1].Op == rpc.Write && l.events[n-1].File == e.File:
		return
	case !l.gathering:
		l.gathering = true
		time.AfterFunc(eventTime, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			l.gathering = false
			s.sendEvents(l)
		})
	}
	l.events = append(l.events, *e)
	if len(l.events) == maxEvents {
		s.sendEvents(l)
	}
}

func (s *Server) sendEvents(l *link) {
	// A client that does not read misses them, as does one that is away.
	if len(l.events) > 0 && l.current() && l.Queued() < 16*rpc.MaxData {
		s.send(l, &rpc.Reply{Kind: rpc.News, Events: l.events})
		l.FlushLater()
	}
	l.events = l.events[:0]
}
