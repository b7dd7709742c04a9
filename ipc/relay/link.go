package relay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/ipc/relay/relaypb"
)

// side is an End at work. produce has one goroutine and deliver another; the rest is called by any.
type side interface {
	// produce sends all that the program writes, and returns when that has closed its end; or with os.ErrClosed.
	produce() error
	// deliver gives the program data, and what comes with them or nil. EPIPE says that it takes no more.
	deliver(data []byte, with *relaypb.Control) error
	// end tells the program that no more come, and refuse that no more are taken.
	end()
	refuse()
	close()
}

// Link is a connection with another node.
type Link struct {
	// Peer is who listens at the far end, and PeerName the name of its socket, if that is one of unix(7).
	Peer     sys.Identity
	PeerName string

	relay    *Relay
	node     id.Node
	call     Call
	dialed   bool // by this node
	number   uint64
	stream   ics.Stream
	frames   *frames
	writing  sync.Mutex
	release  func() bool
	ctx      context.Context // ends when it is broken off
	cancel   context.CancelCauseFunc
	closed   atomic.Bool // the far end is
	replaced atomic.Bool // see logUnusable
	done     chan struct{}

	mu   sync.Mutex
	side side // nil: not joined
}

func (r *Relay) newLink(n id.Node, c Call, s ics.Stream) *Link {
	ics.Hasten(s)
	ics.SurviveOutages(s)
	l := &Link{relay: r, node: n, call: c, stream: s, frames: newFrames(s, &r.pool), done: make(chan struct{})}
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
	return l
}

// Join gives a link that was dialed its end here, and lets it run. It takes the descriptor, whatever the error is.
func (l *Link) Join(e End) error {
	if err := l.take(e); err != nil {
		return fmt.Errorf("relay %s to node %d: %w", l.call.Name, l.node, err)
	}
	go l.run() // Relay.run waits for it: see admit
	return nil
}

// take makes the side of a link, or closes it.
func (l *Link) take(e End) error {
	s := l.newSide(e)
	l.mu.Lock()
	err := context.Cause(l.ctx)
	if err == nil {
		l.side = s
	}
	l.mu.Unlock()
	if err != nil {
		s.close()
	} else if e.Joined != nil {
		e.Joined(l)
	}
	return err
}

func (l *Link) newSide(e End) side {
	kind, err := unix.GetsockoptInt(e.FD, unix.SOL_SOCKET, unix.SO_TYPE)
	switch {
	case err != nil:
		return newPipe(l, e)
	case kind != unix.SOCK_DGRAM:
		return newSocket(l, e, kind)
	case l.dialed:
		return newProxy(l, e.FD)
	}
	return newSenders(l, e.FD)
}

func (l *Link) joined() side {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.side
}

// Done is closed when a link has ended, and its end here is closed.
func (l *Link) Done() <-chan struct{} { return l.done }

// Ending reports whether the far end is closed, or the link broken off.
func (l *Link) Ending() bool { return l.closed.Load() || l.ctx.Err() != nil }

// Close breaks a link off. It may be called again, but not by End.More.
func (l *Link) Close() { l.abort(os.ErrClosed) }

func (l *Link) abort(cause error) {
	l.mu.Lock()
	s, first := l.side, l.ctx.Err() == nil
	l.cancel(cause)
	l.mu.Unlock()
	if !first {
		return
	}
	ics.Abort(l.stream)
	if s != nil {
		s.close()
	} else {
		l.finish()
	}
}

func (l *Link) finish() {
	if p, is := l.joined().(*pipe); is {
		p.handOver()
	}
	if p, is := l.joined().(*proxy); is { // its name is free, but it counts as a link while it has replies
		close(l.done)
		p.linger()
	} else {
		defer close(l.done)
	}
	l.relay.forget(l)
}

// run serves a link that has its side, to the end. Each node ends its half of the stream, and reads to the end of the
// other: TCP would throw away what is on its way to who has closed.
func (l *Link) run() {
	var both sync.WaitGroup
	both.Go(func() {
		err := l.side.produce()
		if err == nil || errors.Is(err, os.ErrClosed) && l.ctx.Err() == nil {
			err = errors.Join(l.send(appendHeader(nil, frameClosed, 0)), l.stream.CloseWrite())
		}
		l.fail(err)
	})
	l.fail(l.consume())
	both.Wait()
	l.Close() // nothing is left to read, so the kernel goes on sending
	l.finish()
}

// refusal is an error of a link that its programs have caused, and that only the log can explain to them.
type refusal struct{ error }

// fail breaks the link off if there is an error.
func (l *Link) fail(err error) {
	if errors.As(err, &refusal{}) && l.ctx.Err() == nil {
		l.relay.host.Log.Warn("a connection between nodes is closed", "op", "relay", "name", l.call.Name,
			"peer", l.node, "err", err, "todo", "run both programs on one node")
	}
	if err != nil {
		l.abort(err)
	}
}

// consume passes on what the other node sends, to the end of the stream.
func (l *Link) consume() error {
	var with *relaypb.Control
	p, isPipe := l.side.(*pipe)
	deaf := isPipe && p.replay() != nil
	if deaf {
		if err := l.tellDeaf(); err != nil {
			return err
		}
	}
	for {
		kind, body, err := l.frames.next()
		switch {
		case l.closed.Load() && errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		case kind == frameControl:
			with = new(relaypb.Control)
			err = proto.Unmarshal(body, with)
		case kind == frameData && !deaf:
			err = l.side.deliver(body, with)
			if with, deaf = nil, errors.Is(err, unix.EPIPE); deaf {
				err = l.tellDeaf()
			}
		case kind == frameData && isPipe:
			p.spill(body)
		case kind == frameEnd:
			l.side.end()
		case kind == frameClosed:
			l.closed.Store(true)
			l.side.close()
		}
		if err != nil {
			return err
		}
	}
}

func (l *Link) tellDeaf() error {
	return l.relay.host.Call(iod.ThroughOutages(l.ctx), l.node, methodDeaf, wrapperspb.UInt64(l.number),
		&emptypb.Empty{})
}

// send writes frames.
func (l *Link) send(frames []byte) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	_, err := l.stream.Write(frames)
	return err
}

// sendData sends the size bytes of b that follow the room for a header.
func (l *Link) sendData(b []byte, size int, with *relaypb.Control) error {
	appendHeader(b[:0], frameData, size)
	if with == nil {
		return l.send(b[:headerSize+size])
	}
	return l.send(append(appendMessage(nil, frameControl, with), b[:headerSize+size]...))
}
