package relay

import (
	"context"
	"maps"
	"slices"

	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/ipc/relay/relaypb"
)

// AwaitWrites waits until what a user's migrated processes have written to relayed pipes so far is in the real pipes.
// If it precedes the report of an exit, the parent's next write cannot overtake those of its child.
//
// It does not wait for a full pipe. A link reads ahead, so the child may have written more than it could on one
// machine, and its parent may read only after the exit.
func (m *Migrations) AwaitWrites(ctx context.Context, uid uint32) {
	m.relay.mu.Lock()
	links := slices.Collect(maps.Values(m.relay.links))
	m.relay.mu.Unlock()
	for _, l := range links {
		if p, is := l.joined().(*pipe); is && p.reads && l.Movable() && l.call.Who.UID == uid && l.hold() == nil {
			p.awaitWrites(ctx)
			l.users.Done()
		}
	}
}

// awaitWrites is AwaitWrites for the pipe of one link, which the caller holds.
func (p *pipe) awaitWrites(ctx context.Context) {
	l := p.link
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(l.ctx, cancel)()
	taken, unread := p.progress()
	written := taken + unread
	isLogged, end := false, uint64(0) // whether the log has those bytes, and its end at that time
	for range retry.Until(ctx, firstAttempt, lastAttempt) {
		taken, unread = p.progress()
		logged, unacked := l.journal.Logged()
		if !isLogged && (unread == 0 || taken >= written) {
			isLogged, end = true, logged
		}
		if isLogged && logged-unacked >= end {
			return
		}
		var theirs relaypb.Position
		err := l.insist(ctx, func(ctx context.Context) error {
			return l.relay.host.Call(ctx, l.node(), methodSync, l.position(), &theirs)
		})
		if err != nil || theirs.Full { // an error means that the link has ended
			return
		}
		if l.acknowledged(theirs.Offset); isLogged && theirs.Offset >= end {
			return
		}
	}
}

// progress returns how many bytes have gone from the pipe into the log, and how many are still in the pipe.
func (p *pipe) progress() (taken, unread uint64) {
	p.use(func(fd int) {
		p.logging.Lock()
		defer p.logging.Unlock()
		taken, unread = p.taken, uint64(sys.Unread(fd))
	})
	return taken, unread
}
