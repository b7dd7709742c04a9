package relay

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/ipc/relay/journal"
	"ssi/ipc/relay/relaypb"
)

// A resumable link keeps each frame in its journal until the other node has delivered it. The two directions resume
// independently: a node whose stream fails opens a new one, on which it only receives. Acknowledgements are calls,
// because on a stream they could be stuck behind data that a program does not read.

const (
	streamResume, methodSync = "ssi.ipc.Relay/Resume", "ssi.ipc.Relay/Sync"
	// ackBytes is how much is delivered between acknowledgements, and trimBytes how much memory an idle link keeps.
	ackBytes, trimBytes = journal.Window / 2, 16 << 10
	// tendTime is how often a link frees memory, and checks on a peer that does not take its data.
	tendTime = 2 * time.Second
	// The pauses between attempts to reach the other node.
	firstAttempt, lastAttempt = time.Millisecond, 200 * time.Millisecond
)

// output is a stream on which a link sends.
type output struct {
	ics.Stream
	sent uint64 // an offset in the log; guarded by Link.writing
}

// gone reports whether an error proves that the other node no longer has the link.
func gone(err error) bool { return errors.Is(err, iod.ErrGone) || errno.Is(err, errno.NotFound) }

func wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// insist repeats a request until it succeeds, the link ends, or the other node no longer has the link.
func (l *Link) insist(ctx context.Context, request func(context.Context) error) error {
	if err := l.relay.host.AwaitMembership(ctx); err != nil {
		return err
	}
	for range retry.Until(ctx, firstAttempt, lastAttempt) {
		if err := l.try(iod.ThroughOutages(ctx), request); err == nil || gone(err) || !l.resumable {
			return err
		}
	}
	return context.Cause(ctx)
}

// reconnect replaces the stream on which the link receives.
func (l *Link) reconnect(ctx context.Context) error {
	header, _ := proto.Marshal(l.position()) // it has no text
	s, err := l.relay.host.Open(ctx, l.node(), streamResume, header)
	if err != nil {
		return err
	}
	l.receiveOn(s)
	defer context.AfterFunc(ctx, func() { ics.Abort(s) })()
	var answer relaypb.Answer
	if err := l.frames.message(frameAnswer, &answer); err != nil {
		return fmt.Errorf("resume the link: %w", err)
	} else if answer.Errno != 0 {
		return errUnknownLink
	}
	return nil
}

// receiveOn makes s the stream from which the link reads.
func (l *Link) receiveOn(s ics.Stream) {
	ics.Hasten(s)
	ics.SurviveOutages(s)
	l.mu.Lock()
	old := l.stream
	l.stream, l.frames = s, newFrames(s, &l.relay.pool)
	l.mu.Unlock()
	if ics.Abort(old); l.ctx.Err() != nil {
		ics.Abort(s)
	}
}

var (
	errUnknownLink = errno.New(errno.NotFound, "", 0, "the other node has closed the link")
	errNotJoined   = errors.New("the link has no end yet")
)

// hold keeps the journal open until l.users.Done is called.
func (l *Link) hold() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.ctx.Err() != nil && !errors.Is(context.Cause(l.ctx), errHalted) || !l.resumable:
		return errUnknownLink
	case l.side == nil || l.halted != nil:
		return errNotJoined
	}
	l.users.Add(1)
	return nil
}

// hold finds and holds a link with node n. See Position for moves.
func (r *Relay) hold(n id.Node, number uint64, moves uint32) (*Link, error) {
	r.linkOffer(n, number)
	r.mu.Lock()
	l, dialing := r.links[number], r.setups[number] != nil
	r.mu.Unlock()
	switch {
	case l != nil && l.fixed():
		err := l.hold()
		if err == nil && !l.follow(n, moves) {
			l.users.Done()
			err = errUnknownLink
		}
		return l, err
	case l != nil && l.node() == n:
		return l, l.hold()
	case dialing:
		return nil, errNotJoined
	}
	return nil, errUnknownLink
}

// resume serves the stream of a reconnect. If it gives no answer, the other node tries again.
func (r *Relay) resume(ctx context.Context, from ics.Remote, header []byte, s ics.Stream) {
	var at relaypb.Position
	if proto.Unmarshal(header, &at) != nil {
		return
	}
	l, err := r.hold(from.Node, at.Link, at.Moves)
	for errors.Is(err, errNotJoined) && l.awaitStart(ctx) {
		l, err = r.hold(from.Node, at.Link, at.Moves)
	}
	if gone(err) {
		_, _ = s.Write(appendMessage(nil, frameAnswer, &relaypb.Answer{Errno: uint32(unix.ECONNRESET)}))
	}
	if err != nil {
		return
	}
	defer l.users.Done()
	ics.SurviveOutages(s)
	defer context.AfterFunc(l.ctx, func() { ics.Abort(s) })()
	if _, err := s.Write(appendMessage(nil, frameAnswer, &relaypb.Answer{})); err != nil {
		return
	}
	if old := l.out.Swap(&output{s, at.Offset}); old != nil {
		ics.Abort(old.Stream)
	}
	wake(l.contact)
	l.acknowledged(at.Offset)
	l.flush()
	<-ctx.Done()
}

// flush sends the new part of the log. After a failure, it is up to the other node to reconnect.
func (l *Link) flush() {
	l.writing.Lock()
	defer l.writing.Unlock()
	l.flushDue.Store(false)
	out := l.out.Load()
	for out != nil {
		b, ok := l.journal.From(out.sent)
		if !ok {
			break
		} else if len(b) == 0 {
			return
		} else if _, err := out.Write(b); err != nil {
			break
		}
		out.sent += uint64(len(b))
	}
	if out != nil && l.out.CompareAndSwap(out, nil) {
		ics.Abort(out.Stream)
		wake(l.syncs)
	}
}

// flushLater is flush for a program that writes in bulk. The link reads on meanwhile, and so sends larger pieces.
func (l *Link) flushLater() {
	if l.flushDue.CompareAndSwap(false, true) {
		l.users.Go(l.flush)
	}
}

// awaitRoom waits until the log has room for another read.
func (l *Link) awaitRoom() error {
	for l.resumable {
		if _, unacked := l.journal.Logged(); unacked < journal.Window {
			break
		}
		select {
		case <-l.room:
		case <-l.ctx.Done():
			return context.Cause(l.ctx)
		}
	}
	return nil
}

func (l *Link) position() *relaypb.Position {
	return &relaypb.Position{Link: l.remoteNumber(), Offset: l.delivered.Load(), Moves: l.far.Load().moves}
}

func (l *Link) acknowledged(offset uint64) {
	l.journal.Acknowledge(offset)
	wake(l.room)
}

// advance records that the frames of size bytes have been delivered.
func (l *Link) advance(size int, with *relaypb.Control) {
	if !l.resumable {
		return
	}
	l.journal.Advance(func(in *journal.Inbound) {
		in.Offset, in.Closed = in.Offset+uint64(size), l.closed.Load()
		if who := with.GetSender(); who != nil {
			in.Sender = unix.Ucred{Pid: who.Pid, Uid: who.Uid, Gid: who.Gid}
		}
	})
	closeAll(&l.fetched)
	if l.delivered.Add(uint64(size))%ackBytes < uint64(size) {
		wake(l.syncs)
	}
}

// sync exchanges acknowledgements with the other node.
func (l *Link) sync(ctx context.Context) error {
	var theirs relaypb.Position
	err := l.relay.host.Call(ctx, l.node(), methodSync, l.position(), &theirs)
	if err == nil {
		l.acknowledged(theirs.Offset)
	}
	return err
}

// sync serves Link.sync.
func (r *Relay) sync(ctx context.Context, theirs *relaypb.Position) (*relaypb.Position, error) {
	l, err := r.hold(ics.Caller(ctx).Node, theirs.Link, theirs.Moves)
	if gone(err) {
		return nil, err
	} else if err != nil {
		return &relaypb.Position{}, nil
	}
	defer l.users.Done()
	l.acknowledged(theirs.Offset)
	ours := l.position()
	ours.Logged, _ = l.journal.Logged()
	ours.Full = l.Full()
	return ours, nil
}

// CatchUp waits until a resumable link has delivered what the other node has read so far, or has ended.
func (l *Link) CatchUp(ctx context.Context) error {
	if !l.resumable {
		return nil
	}
	var theirs relaypb.Position
	err := l.insist(ctx, func(ctx context.Context) error {
		return l.relay.host.Call(ctx, l.node(), methodSync, l.position(), &theirs)
	})
	if err != nil && !gone(err) {
		return err
	}
	for range retry.Until(ctx, firstAttempt, lastAttempt) {
		if l.delivered.Load() >= theirs.Logged || l.Ending() {
			return nil
		}
	}
	return context.Cause(ctx)
}

// Sync closes a link that the other node no longer has. It reports whether data is still on its way to that node.
func (l *Link) Sync(ctx context.Context) (inFlight bool, _ error) {
	if held := l.hold() == nil; !held {
		return false, nil
	}
	defer l.users.Done()
	err := l.insist(ctx, l.sync)
	if gone(err) {
		l.abort(err)
		return false, nil
	}
	_, unacked := l.journal.Logged()
	return unacked > 0, err
}

// drain waits until the other node has delivered the whole log, or the link has ended.
func (l *Link) drain() {
	for range retry.Until(l.ctx, firstAttempt, lastAttempt) {
		if inFlight, _ := l.Sync(l.ctx); !inFlight { // it fails only when l.ctx ends
			return
		}
	}
}

// stalled reports whether the link has data that it cannot send, and its program may write more.
func (l *Link) stalled() bool {
	_, unacked := l.journal.Logged()
	return !l.journal.Finished() && (unacked >= journal.Window || unacked > 0 && l.out.Load() == nil)
}

// tend sends acknowledgements and frees memory until the link ends. It also ends a stalled link whose peer is gone,
// which consume does not notice while it waits for the program.
func (l *Link) tend() {
	tick := time.NewTicker(tendTime)
	defer tick.Stop()
	for trimmed := uint64(0); ; {
		trim := false
		select {
		case <-l.ctx.Done():
			return
		case <-l.syncs:
		case <-tick.C:
			total, _ := l.journal.Logged()
			if trim = total-trimmed > trimBytes; !trim && !l.stalled() {
				continue
			}
		}
		if err := l.insist(l.ctx, l.sync); gone(err) && l.stalled() {
			l.abort(err)
		}
		if total, unacked := l.journal.Logged(); trim {
			trimmed = total - unacked
			l.journal.Trim()
		}
	}
}
