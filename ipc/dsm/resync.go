package dsm

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/emptypb"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// When iod restarts on either side of a link, the messages in flight are lost. Each visit, which is a node's
// membership in an object, is then resynchronized:
//
//  1. The member drops its read-only pages, and sends resuming with the number of write grants that it has received.
//  2. It returns every writable page, and every page that the home has not acknowledged, and then sends returned.
//  3. The home takes the pages of later grants from its journal, forgets the member's requests, and sends Joined.
//
// A node that was still waiting for Joined sends Join again.
//
// Another restart at any point starts this again. A page that neither side has is lost, never replaced by an old copy.

// methodResyncs exists on the nodes that can do this: Empty → Empty.
const methodResyncs = "ssi.ipc.dsm.Pages/Resyncs"

func serveResyncs(_ context.Context, e *emptypb.Empty) (*emptypb.Empty, error) { return e, nil }

// resync starts to resynchronize all visits between this node and n, and ends the memberships of older versions.
func (s *Service) resync(n id.Node, why error) {
	waits := false
	for _, o := range s.objects {
		switch {
		case o.Key.Home == n && o.stay.resumable:
			o.suspend()
			waits = true
		case o.Key.Home == n && o.member == nil:
			o.sendJoin()
		case o.visits[n] != nil:
			o.suspendVisit(n)
			waits = true
		case slices.Contains(o.joins, n):
			o.awaitJoin(n)
			o.part(n, why)
		default:
			o.part(n, why)
		}
	}
	if l := s.link(n); waits {
		s.start(l.checkVersion)
	}
}

// checkVersion ends the link if the node has been downgraded to a version that would never answer.
func (l *link) checkVersion() {
	for range retry.Until(l.ctx, sweepTime, time.Second) {
		err := l.s.h.Call(l.ctx, l.node, methodResyncs, &emptypb.Empty{}, &emptypb.Empty{})
		if errno.Is(err, errno.NotFound) {
			l.end(ErrLost)
		} else if err == nil {
			return
		}
	}
}

// Volatile reports whether an object is held for a migration, or shared with a node that cannot resynchronize it.
func (s *Service) Volatile() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range s.objects {
		older := func(n id.Node) bool { return n != s.h.Self && o.visits[n] == nil }
		if o.home != nil && slices.ContainsFunc(o.home.Members(), older) ||
			!o.atHome() && o.party != nil && !o.stay.resumable {
			return true
		}
	}
	return len(s.leases) > 0
}
