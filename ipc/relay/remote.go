package relay

import (
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/types/known/emptypb"

	"ssi/cluster/ics"
	"ssi/internal/id"
	"ssi/ipc/relay/relaypb"
)

// A link of a migrated process has a fixed end, with the real file, and a movable end. The number of the movable end
// is that of the fixed end plus the count of its moves, so both can be on one node. The fixed end follows the highest
// count that it has heard of, either in a request of the movable end or from the node that this has left. That node
// keeps the link until it has been heard, so the fixed end never takes a move for a close.

const (
	methodMoved = "ssi.ipc.Relay/Moved"
	contactTime = 250 * time.Millisecond
)

var errMoved = errors.New("the other end has moved")

// remote says where the other end of a link is.
type remote struct {
	node  id.Node // 0 if that is not known yet
	moves uint32  // 0 unless the link has a movable end

	left  context.Context // ends when another remote replaces this one
	leave context.CancelFunc
}

func newRemote(n id.Node, moves uint32) *remote {
	far := &remote{node: n, moves: moves}
	far.left, far.leave = context.WithCancel(context.Background())
	return far
}

func (l *Link) node() id.Node { return l.far.Load().node }

// Movable reports whether l is the end of a link that migrates with its process.
func (l *Link) Movable() bool { return l.relay.migrates && l.dialed }

// fixed reports whether the other end is Movable.
func (l *Link) fixed() bool { return l.relay.migrates && !l.dialed }

// remoteNumber returns the number of the link on the other node.
func (l *Link) remoteNumber() uint64 {
	moves := uint64(l.far.Load().moves)
	if l.dialed {
		return l.number - moves
	}
	return l.number + moves
}

// try makes a request to the other end. It fails with errMoved, at once, if that end moves meanwhile.
func (l *Link) try(ctx context.Context, request func(context.Context) error) (err error) {
	if !l.fixed() {
		return request(ctx)
	}
	far := l.far.Load()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(far.left, cancel)()
	if far.node != 0 {
		err = request(ctx)
	} else {
		<-ctx.Done()
		err = context.Cause(ctx)
	}
	if l.far.Load() != far {
		return errMoved
	}
	return err
}

// follow notes that the movable end is on node n after so many moves, and reports whether that is its latest place.
// The caller holds the link.
func (l *Link) follow(n id.Node, moves uint32) bool {
	l.mu.Lock()
	old, stream := l.far.Load(), l.stream
	if moves <= old.moves {
		l.mu.Unlock()
		return moves == old.moves && n == old.node
	}
	l.journal.SetPeer(n, moves)
	l.far.Store(newRemote(n, moves))
	l.mu.Unlock()
	old.leave()
	ics.Abort(stream)
	return true
}

// awaitContact gives the movable end time to connect first. While it migrates, a handshake would prolong the freeze.
func (l *Link) awaitContact() {
	select {
	case <-l.contact:
	case <-l.ctx.Done():
	case <-time.After(contactTime):
	}
}

// announce tells the fixed end where the movable end has gone, and then ends the link.
func (l *Link) announce() {
	move := &relaypb.Move{Link: l.remoteNumber(), Node: uint32(l.journal.Successor()), Moves: l.far.Load().moves + 1}
	_ = l.insist(l.ctx, func(ctx context.Context) error { // it fails only if the fixed end no longer exists
		return l.relay.host.Call(ctx, l.node(), methodMoved, move, &emptypb.Empty{})
	})
	l.Close()
}

// moved serves announce.
func (r *Relay) moved(_ context.Context, m *relaypb.Move) (*emptypb.Empty, error) {
	return &emptypb.Empty{}, r.whileRunning(m.Link, func(l *Link) {
		if l.fixed() {
			l.follow(id.Node(m.Node), m.Moves)
		}
	})
}

// whileRunning calls f with a resumable link, unless that has ended. It fails if the link is halted.
func (r *Relay) whileRunning(number uint64, f func(*Link)) error {
	r.mu.Lock()
	l := r.links[number]
	r.mu.Unlock()
	if l == nil {
		return nil
	}
	if err := l.hold(); gone(err) {
		return nil
	} else if err != nil {
		return err
	}
	defer l.users.Done()
	f(l)
	return nil
}
