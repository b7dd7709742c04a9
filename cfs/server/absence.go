package server

import (
	"slices"
	"time"

	"ssi/cfs/rpc"
	"ssi/internal/id"
)

// Unresponsive returns the nodes that should be expelled from the cluster. The server does not evict them by itself,
// because a client relies on its tokens and locks for as long as its node is a member.
//
// A client with rpc.Leases is never listed while it is connected, however long it takes to return a token: any user's
// program can delay that.
func (s *Server) Unresponsive() (nodes []id.Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	if s.ended || s.Lost() || s.recovering && now.Before(s.graceEnd) {
		return nil
	}
	for node, c := range s.sessions {
		absent := c.link == nil && now.Sub(c.disconnected) > s.config.AbsentTime
		if absent || !c.negotiated.Has(rpc.Leases) && s.ignoresRevoke(c, now) {
			nodes = append(nodes, node)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// ignoresRevoke reports whether a client has exceeded Config.RevokeTime. A client that itself waits, for the disk or
// for the token of a dead node, cannot return what it has pinned and gets more time.
func (s *Server) ignoresRevoke(c *session, now time.Time) bool {
	limit := s.config.RevokeTime
	if now.Sub(c.waited) <= limit/2 {
		limit *= 4
	}
	return slices.Contains(s.tokens.Overdue(now.Add(-limit)), c.node)
}

// Dismiss ends the session of a node that no longer has the file system, unless the node has just connected again.
func (s *Server) Dismiss(node id.Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.sessions[node]; c != nil && c.link == nil && !s.ended {
		s.evict(c, "its node has unmounted the file system")
	}
}
