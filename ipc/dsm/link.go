package dsm

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/wire"
	"ssi/ipc/coherence"
)

const (
	streamName = "dsm"
	// Up to eagerBytes fit into the buffers of any connection: who has something to say writes them itself.
	eagerBytes = 48 << 10
	// After ackBytes the sender is told that they have come.
	ackBytes  = 16 << 10
	maxQueued = 1 << 20
	// maxBatch messages are taken while faults wait for the lock.
	maxBatch  = 32
	greetTime = 10 * time.Second
)

// link carries the messages to and from a node, once and in order. Each side opens a connection for what it sends,
// and keeps that until the other has acknowledged it. All is under Service.mu.
//
// Each side has a session, which is higher than its earlier ones. A new session of the other side means that it has
// lost the messages in flight, and has dropped its read-only copies of our pages.
type link struct {
	s      *Service
	node   id.Node
	ctx    context.Context
	end    context.CancelCauseFunc
	met    chan struct{} // closed when the other side knows ours
	more   chan struct{} // for the writer
	ours   uint64
	theirs uint64 // 0: not known

	out            ics.Stream
	queue          []byte // from acked on
	acked, written uint64
	writing        bool
	blocked        map[*Object]bool // wait for room in the queue
	transits       []*transit       // in the queue

	in        ics.Stream
	got, told uint64
}

// link is that to a node. If the node is gone, it ends soon.
func (s *Service) link(n id.Node) *link {
	if l := s.links[n]; l != nil {
		return l
	}
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &now) // a boot ends the life of a node
	l := &link{s: s, node: n, ours: uint64(now.Nano()), met: make(chan struct{}), more: make(chan struct{}, 1),
		blocked: map[*Object]bool{}}
	l.ctx, l.end = context.WithCancelCause(s.h.Life(n))
	s.links[n] = l
	if s.start(l.run); s.inherited[n] {
		delete(s.inherited, n)
		s.resync(n, ErrLost)
	}
	return l
}

// run keeps a connection to the node until that is gone, or does not answer for long.
func (l *link) run() {
	s := l.s
	defer context.AfterFunc(s.ctx, func() { l.end(nil) })()
	for range retry.Until(l.ctx, time.Millisecond, 100*time.Millisecond) {
		began := time.Now()
		c, err := s.h.Open(l.ctx, l.node, streamName, wire.Append(nil, greeting{Session: l.ours}))
		if err != nil && s.h.FencedSince(began) { // l.ctx ends if either node turns out to have been declared dead
			continue
		} else if err != nil && l.mustWait(err) {
			s.h.Log.Warn("a node that has pages of shared memory does not answer", "op", "dsm", "peer", l.node,
				"err", err)
			continue
		} else if err != nil {
			l.end(err)
			break
		}
		l.use(c)
	}
	s.mu.Lock()
	defer s.unlock()
	if s.ctx.Err() == nil {
		s.down(l.node, context.Cause(l.ctx))
		l.reset()
		delete(s.links, l.node)
	}
}

// mustWait reports whether the link has to outlast a failure to connect. A member that is only silent may still read
// its copies of this node's pages, so they cannot be given to a writer. A silent home will need the pages of which
// this node has the only copy.
func (l *link) mustWait(err error) bool {
	if l.ctx.Err() != nil || errors.Is(err, iod.ErrAbsent) ||
		!slices.Contains([]errno.Kind{errno.Unavailable, errno.Timeout, errno.Unknown}, errno.KindOf(err)) {
		return false
	}
	select {
	case <-l.s.settled:
	default: // the node may have copies from the previous daemon
		return true
	}
	l.s.mu.Lock()
	defer l.s.unlock()
	for _, o := range l.s.objects {
		if o.Key.Home == l.node && o.stay.resumable || o.home != nil && slices.Contains(o.home.Members(), l.node) {
			return true
		}
	}
	return false
}

// use writes to a connection until it breaks.
func (l *link) use(c ics.Stream) {
	s := l.s
	defer func() { _ = c.Close() }()
	defer context.AfterFunc(l.ctx, func() { _ = c.Close() })()
	var g greeting
	answer := make([]byte, greetingSize)
	_ = c.SetReadDeadline(time.Now().Add(greetTime))
	if _, err := io.ReadFull(c, answer); err != nil || !wire.Decode(answer, &g) {
		return
	}
	_ = c.SetReadDeadline(time.Time{})
	s.mu.Lock()
	defer s.unlock()
	if !l.meet(g.Session) || !l.ack(g.Got) {
		return
	}
	select {
	case <-l.met:
	default:
		close(l.met)
	}
	l.out, l.written = c, l.acked
	broken := make(chan struct{})
	go func() {
		_, _ = c.Read(answer) // nothing more comes
		close(broken)
	}()
	for open := true; open; s.mu.Lock() {
		l.flush(false)
		s.unlock()
		select {
		case <-l.more:
		case <-broken:
			open = false
		}
	}
	l.out = nil
}

// meet takes the session of the other side, and reports whether that is its latest.
func (l *link) meet(session uint64) bool {
	if l.theirs != 0 && session > l.theirs {
		l.reset()
		l.s.resync(l.node, fmt.Errorf("the node's iod has restarted: %w", ErrLost))
	}
	l.theirs = max(l.theirs, session)
	return l.theirs == session && l.ctx.Err() == nil
}

// reset forgets the connections and messages.
func (l *link) reset() {
	for _, c := range []ics.Stream{l.in, l.out} {
		if c != nil {
			_ = c.SetDeadline(time.Unix(1, 0)) // its goroutine closes it, which may take time
		}
	}
	l.in, l.out, l.queue, l.acked, l.written, l.got, l.told = nil, nil, nil, 0, 0, 0, 0
	l.transits = nil
	clear(l.blocked)
}

func (l *link) send(name string, m coherence.Message) {
	if n := len(l.s.unsent); n == 0 || l.s.unsent[n-1] != l {
		l.s.unsent = append(l.s.unsent, l)
	}
	l.queue, l.told = (&frame{l.got, name, m}).append(l.queue), l.got
}

// flush writes what is queued, without the lock meanwhile. In a hurry it leaves to the writer what could block.
func (l *link) flush(hurry bool) {
	for l.out != nil && !l.writing && l.written < l.acked+uint64(len(l.queue)) {
		if hurry && len(l.queue) > eagerBytes {
			kick(l.more)
			return
		}
		c, b := l.out, l.queue[l.written-l.acked:]
		l.writing, l.written = true, l.written+uint64(len(b))
		l.s.mu.Unlock()
		if _, err := c.Write(b); err != nil {
			_ = c.Close()
		}
		l.s.mu.Lock()
		l.writing = false
	}
}

// ack forgets what the other side has got, and reports whether so much was sent.
func (l *link) ack(got uint64) bool {
	if got <= l.acked {
		return true
	}
	if got-l.acked > uint64(len(l.queue)) {
		return false
	}
	l.queue, l.acked, l.written = l.queue[got-l.acked:], got, max(l.written, got)
	for ; len(l.transits) > 0 && l.transits[0].end <= got; l.transits = l.transits[1:] {
		l.transits[0].arrived()
	}
	if len(l.blocked) > 0 && len(l.queue) < maxQueued/2 {
		blocked := l.blocked
		l.blocked = map[*Object]bool{}
		for o := range blocked {
			o.tidy()
		}
	}
	return true
}

// accept reads the connection of another node. That also ends when this node loses the cluster.
func (s *Service) accept(ctx context.Context, from ics.Remote, header []byte, c ics.Stream) {
	var g greeting
	if !wire.Decode(header, &g) || from.Node == s.h.Self || s.h.Life(from.Node).Err() != nil {
		return
	}
	s.mu.Lock()
	l := s.link(from.Node)
	latest := l.meet(g.Session)
	if g = (greeting{l.ours, l.got}); latest {
		l.in = c
	}
	s.unlock()
	if !latest {
		return
	}
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	if _, err := c.Write(wire.Append(nil, g)); err == nil {
		select {
		case <-s.settled:
			l.read(c)
		case <-ctx.Done():
		}
	}
	s.mu.Lock()
	defer s.unlock()
	if l.in != c {
		return
	}
	l.in = nil
	for _, o := range s.objects {
		if o.Key.Home == l.node && o.member != nil {
			o.member.Distrust()
		}
	}
}

// read takes messages until the connection breaks, or is not the link's any more. Those that have come together are
// answered together.
func (l *link) read(c ics.Stream) {
	r := bufio.NewReaderSize(c, eagerBytes)
	for mine := true; mine; {
		if _, err := wire.Prefixed(maxFrame).Peek(r); err != nil {
			return
		}
		l.s.mu.Lock()
		alive := l.awaitMembership()
		for range maxBatch {
			b := wire.Prefixed(maxFrame).Buffered(r) // the next Peek reports an invalid frame
			if mine = alive && l.in == c; b == nil || !mine {
				break
			}
			if err := l.take(b); err != nil {
				l.end(err)
				mine = false
				break
			}
			_, _ = r.Discard(len(b)) // they are there
		}
		l.s.unlock()
	}
}

func (l *link) take(b []byte) error {
	f, err := decodeFrame(b[lengthSize:])
	if err != nil {
		return err
	}
	if !l.ack(f.got) {
		return errors.New("the node acknowledged data that was not sent")
	}
	if l.got += uint64(len(b)); f.Kind != acknowledgement {
		l.s.receive(l.node, f.name, f.Message)
	}
	if l.got-l.told > ackBytes {
		l.send("", coherence.Message{Kind: acknowledgement})
	}
	return nil
}
