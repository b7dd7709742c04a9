package fifo

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cluster/iod"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/special"
	"ssi/internal/sys"
	"ssi/ipc/relay"
)

// A fifo keeps its data for the next reader while a writer has it open. When the last reader closes, the links have
// to end, so that remote writers get EPIPE. The readers' node keeps what these links have not delivered, and the next
// link from the same node delivers it first. A writers' node keeps the bytes that it has not sent in its own pipe.
// Both are discarded when no node has a writer left.

const (
	// maxLeftover is how many bytes a node keeps for all fifos; each write counts writeCost more.
	maxLeftover, writeCost = 192 << 20, 32
	// askTime limits a question to a writers' node that no open waits for, and the pause between two.
	askTime = 5 * time.Second
)

// leftover is the undelivered data of one node's writers. If it is Lost, opens fail with ENOBUFS until the writers
// have closed.
type leftover struct {
	relay.Leftover
	size int
	uid  uint32 // is charged for size
}

// keepLeftover is End.Keep for a link from a node, which may be this one.
func (s *fifos) keepLeftover(f *fifo, from id.Node, left relay.Leftover) {
	l := &leftover{Leftover: left}
	for _, data := range l.Data {
		l.size += len(data) + writeCost
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	useful := f.seat == theSeat
	if from == s.host.Self { // an empty one would only delay end-of-file for readers on this node
		useful = f.seat == noSeat || l.Lost || sys.Unread(l.FD) > 0
	}
	if old := f.leftovers[from]; useful && old != nil && old.size == 0 && !old.Lost { // from an abandoned link
		s.takeLeftover(f, from).Close()
	}
	if !useful || f.leftovers[from] != nil {
		l.Close()
		return
	}
	if !s.kept.AllowsN(f.uid, l.size, maxLeftover) {
		l.Lose()
		l.size = 0
	}
	f.leftovers[from], l.uid = l, f.uid
	s.kept.AddN(l.uid, l.size)
	s.start(f, func() { s.watchLeftover(f, from, l) })
}

// watchLeftover discards a leftover when its writers have closed. It also calls them for a reader whose open has
// overlapped the end of their link. Failed requests are repeated.
func (s *fifos) watchLeftover(f *fifo, from id.Node, l *leftover) {
	if s.host.AwaitMembership(s.ctx) != nil {
		return
	}
	for range retry.Until(s.ctx, 10*time.Millisecond, askTime) {
		s.mu.Lock()
		current := f.leftovers[from] == l
		hasReader := current && l.FD >= 0 && sys.Events(l.FD, 0)&unix.POLLERR == 0
		if s.mu.Unlock(); !current {
			return
		}
		if hasReader && from != s.host.Self && s.dialed(f, from) {
			_ = s.callWriters(s.ctx, f)
		}
		_ = s.pruneLeftovers(s.ctx, f)
	}
}

func (s *fifos) hasLeftover(f *fifo, from id.Node) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return f.leftovers[from] != nil
}

// takeLeftover removes the leftover of a node and returns it, or nil. It is called with mu.
func (s *fifos) takeLeftover(f *fifo, from id.Node) *relay.Leftover {
	l := f.leftovers[from]
	if l == nil {
		return nil
	}
	delete(f.leftovers, from)
	s.kept.AddN(l.uid, -l.size)
	return &l.Leftover
}

// hasLeftovers reports whether any fifo has one. A daemon of an earlier release would never close its descriptor.
func (s *fifos) hasLeftovers() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range s.table {
		if len(f.leftovers) > 0 {
			return true
		}
	}
	return false
}

// hasVolatileLeftovers reports whether any leftover is from a link that was not resumable.
func (s *fifos) hasVolatileLeftovers() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range s.table {
		for _, l := range f.leftovers {
			if !l.Persistent() {
				return true
			}
		}
	}
	return false
}

// pruneLeftovers precedes each open. It discards the leftovers whose writers have closed: later users get none.
func (s *fifos) pruneLeftovers(ctx context.Context, f *fifo) error {
	for _, w := range s.inletsOf(f) {
		if _, open := w.Unread(); !open {
			if err := await(ctx, w); err != nil {
				return err
			}
		}
	}
	s.mu.Lock()
	all := maps.Clone(f.leftovers)
	s.mu.Unlock()
	for n, l := range all {
		writes, err := s.preserves(ctx, f, n)
		if err != nil {
			return err
		} else if writes && l.Lost {
			return unix.ENOBUFS
		}
		s.mu.Lock()
		if !writes && f.leftovers[n] == l {
			s.takeLeftover(f, n).Close()
		}
		s.mu.Unlock()
	}
	return nil
}

func (s *fifos) inletsOf(f *fifo) []*flow {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(f.inlets))
}

// holdsData reports whether a fifo without readers may have data here that a reader on another node would miss.
func (s *fifos) holdsData(f *fifo) bool {
	ctx, cancel := context.WithTimeout(s.ctx, askTime)
	defer cancel()
	for _, w := range s.inletsOf(f) {
		if w.CatchUp(ctx) != nil { // after a restart, the data may still be in the writer's journal
			return true
		}
		if n, _ := w.Unread(); n > 0 {
			if writes, err := s.preserves(ctx, f, w.to); writes || err != nil {
				return true
			}
		}
	}
	err := s.pruneLeftovers(ctx, f)
	s.mu.Lock()
	defer s.mu.Unlock()
	return err != nil || len(f.leftovers) > 0
}

// preserves reports whether a fifo keeps the data from a node: some node has a writer, and that node can resume.
func (s *fifos) preserves(ctx context.Context, f *fifo, from id.Node) (bool, error) {
	if err := s.host.AwaitMembership(ctx); err != nil {
		return false, err
	}
	others := slices.DeleteFunc(append(s.host.Others(), s.host.Self), func(n id.Node) bool { return n == from })
	for _, n := range slices.Insert(others, 0, from) {
		writes, err := s.writesOn(ctx, f, n)
		// The node is dead, or runs an earlier release.
		absent := errors.Is(err, iod.ErrGone) || errors.Is(err, iod.ErrAbsent) || errno.Is(err, errno.NotFound)
		if absent && n == from {
			break
		} else if !absent && (writes || err != nil) {
			return writes, err
		}
	}
	return false, nil
}

// writesOn reports whether a process of a node has a fifo open for writing.
func (s *fifos) writesOn(ctx context.Context, f *fifo, n id.Node) (bool, error) {
	if n == s.host.Self {
		return s.hasWriter(f), nil
	}
	var is wrapperspb.BoolValue
	err := s.host.Call(ctx, n, methodWrites, wrapperspb.String(string(f.file)), &is)
	return is.Value, err
}

// writes serves writesOn.
func (s *fifos) writes(_ context.Context, file *wrapperspb.StringValue) (*wrapperspb.BoolValue, error) {
	f := s.get(special.File(file.GetValue()))
	defer s.put(f)
	return wrapperspb.Bool(s.hasWriter(f)), nil
}

func (s *fifos) hasWriter(f *fifo) bool {
	in, known := inodeAt(unix.AT_FDCWD, string(f.file))
	return known && s.seatOf(f) != ownSeat && openFifos(unix.S_IWUSR)[in]
}
