package relay

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay/relaypb"
)

// Dial has a node make the far end of a link, which the caller must Join or Close. ctx bounds only that. sys.Errno of
// the error is for the program: that of the Dialer, ENOBUFS at a limit, ECONNREFUSED if the node does not answer.
// A crash of the daemon closes the far end; see Setup.Dial.
func (r *Relay) Dial(ctx context.Context, n id.Node, c Call) (*Link, error) {
	ctx, cancel := r.host.WithTimeout(iod.ThroughOutages(ctx), dialTime)
	defer cancel()
	s := r.NewSetup(c)
	l, err := s.dial(ctx, n)
	if err != nil {
		s.Close()
	}
	return l, err
}

// Dial is like Relay.Dial, but has no time limit of its own. If ctx ends or the daemon dies, another call for the same
// node gets the same far end. The link closes the Setup when it is joined or closed.
func (s *Setup) Dial(ctx context.Context, n id.Node) (*Link, error) {
	s.Node = n
	if err := cmp.Or(s.record.Store(s.SetupState, s.fds...), s.relay.host.AwaitMembership(ctx)); err != nil {
		return nil, err
	}
	return s.dial(iod.ThroughOutages(ctx), n)
}

func (s *Setup) dial(ctx context.Context, n id.Node) (*Link, error) {
	r, c := s.relay, s.Call
	l := r.newLink(n, c)
	if l.setup = s; r.storesLinks() && (c.Type != unix.SOCK_DGRAM || r.restorers[c.Kind] != nil) {
		l.number = s.Number
	}
	answer, err := l.ask(ctx)
	switch {
	case errno.Is(err, errno.Full):
		err = unix.ENOBUFS
	case err != nil:
		err = fmt.Errorf("%w: %w", unix.ECONNREFUSED, err)
	case answer.Errno != 0:
		err = unix.Errno(answer.Errno)
	default:
		l.dialed, l.resumable = true, answer.Link == l.number
		l.setAnswer(answer)
		l.out.Store(&output{Stream: l.stream})
		err = r.admit(l)
	}
	if err != nil {
		ics.Abort(l.stream)
		return nil, fmt.Errorf("connect to %s on node %d: %w", c.Name, n, err)
	}
	return l, nil
}

// ask sends the request for a link, again if the answer is lost.
func (l *Link) ask(ctx context.Context) (*relaypb.Answer, error) {
	header, err := proto.Marshal(l.request())
	if err != nil {
		return nil, err
	}
	for range retry.Until(ctx, firstAttempt, lastAttempt) {
		s, err := l.relay.host.Open(ctx, l.node(), streamName, header)
		if err != nil {
			return nil, err
		}
		l.receiveOn(s)
		var answer relaypb.Answer
		stop := context.AfterFunc(ctx, func() { ics.Abort(s) })
		if err = l.frames.message(frameAnswer, &answer); stop() && err == nil {
			return &answer, nil
		}
	}
	return nil, context.Cause(ctx)
}

// answer serves the stream of a Dial.
func (r *Relay) answer(ctx context.Context, from ics.Remote, header []byte, s ics.Stream) {
	sys.GrowStack()
	var request relaypb.Request
	if proto.Unmarshal(header, &request) != nil {
		return
	}
	l := r.newLink(from.Node, callFromWire(&request, from.Node))
	if l.number, l.resumable = request.Link, request.Link != 0 && r.storesLinks(); !l.resumable {
		l.number = rand.Uint64()
	} else if l.setup = r.claim(from.Node, l.number); l.setup == nil {
		return // the node asks again
	}
	if made, err := r.hold(from.Node, request.Link, 0); err == nil { // its answer was lost; both directions resume
		made.users.Done()
		l.setup.Close()
		_, _ = s.Write(appendMessage(nil, frameAnswer, made.answer(nil))) // on failure the node asks again
		return
	}
	l.receiveOn(s)
	end, err := l.farEnd(ctx)
	if err != nil && ctx.Err() != nil && l.setup != nil {
		l.setup.awaitRedial()
		return
	}
	if err == nil {
		l.Peer, _ = PeerOf(end.FD) // only a connection of unix(7) has one
		_, l.PeerName = usock.Names(end.FD)
		if err = r.admit(l); err != nil {
			end.close()
		} else if err = l.take(end); err != nil {
			defer l.Close()
		}
	}
	if err != nil { // before the answer, because the node may dial the same number again
		l.setup.Close()
	}
	_, _ = s.Write(appendMessage(nil, frameAnswer, l.answer(err))) // on failure the next read fails too
	if err == nil {
		l.setup.Close()
		l.out.CompareAndSwap(nil, &output{Stream: s})
		go l.run() // see Relay.run
		<-ctx.Done()
	}
}

// farEnd is dialHere for a new link, unless the previous daemon has made its connection.
func (l *Link) farEnd(ctx context.Context) (end End, err error) {
	if !l.setup.connected() {
		if end, err = l.dialHere(ctx, l.setup); err == nil || !l.setup.connected() {
			return end, err
		}
	}
	end.FD, err = dup(l.setup.End())
	return end, err
}

// dialHere calls the Dialer of a link that another node has dialed.
func (l *Link) dialHere(ctx context.Context, setup *Setup) (End, error) {
	dial := l.relay.dialers[l.call.Kind]
	if dial == nil {
		return End{}, unix.ECONNREFUSED
	}
	ctx, cancel := context.WithTimeout(ctx, dialTime)
	defer cancel()
	call := l.call
	call.Setup = setup
	return dial(ctx, call)
}

func (l *Link) request() *relaypb.Request {
	c := l.call
	return &relaypb.Request{Kind: c.Kind, Address: c.Address, Name: []byte(c.Name), Type: int32(c.Type),
		Who: identityToWire(c.Who), Link: l.number}
}

func callFromWire(r *relaypb.Request, from id.Node) Call {
	return Call{Kind: r.GetKind(), Address: r.GetAddress(), Name: string(r.GetName()), Type: int(r.GetType()),
		Who: identityFromWire(r.GetWho()), From: from}
}

func (l *Link) answer(err error) *relaypb.Answer {
	return &relaypb.Answer{Errno: uint32(sys.Errno(err)), Link: l.number, Peer: identityToWire(l.Peer),
		PeerName: []byte(l.PeerName)}
}

func (l *Link) setAnswer(a *relaypb.Answer) {
	l.number, l.Peer, l.PeerName = a.GetLink(), identityFromWire(a.GetPeer()), string(a.GetPeerName())
}
