package fifo

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/special"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay"
)

// lookTime is how often a link without writers looks for those that are in their open.
const lookTime = 200 * time.Microsecond

// prepareWriter returns when there is a reader here if any node has one.
func (s *fifos) prepareWriter(ctx context.Context, f *fifo, o opener, who sys.Identity) error {
	s.leaveOwnSeat(f)
	if err := s.settle(ctx, f); err != nil {
		return err
	}
	for {
		s.mu.Lock()
		f.writers.add(o)
		w, seated := f.outlet, f.seat != noSeat
		if w != nil {
			w.newWriter = true
		}
		ending := w != nil && w.ending()
		s.mu.Unlock()
		if seated {
			return nil
		} else if w == nil {
			if err := s.pruneLeftovers(ctx, f); err != nil { // the last link may have just left one
				return err
			}
			return s.seek(ctx, f, who)
		}
		if !ending {
			if reads, err := s.reachesReader(ctx, f, w); reads || err != nil {
				return err
			}
		}
		if err := s.awaitOutlet(ctx, f, w); err != nil { // a second link would overtake it
			return err
		}
	}
}

// reachesReader reports whether an outlet has a reader. If not, it closes the outlet once no data is in flight.
func (s *fifos) reachesReader(ctx context.Context, f *fifo, w *flow) (bool, error) {
	for range retry.Until(ctx, lookTime, settlePoll) {
		inFlight, err := w.Sync(ctx)
		if err != nil || w.Ending() {
			return false, err
		}
		var reads wrapperspb.BoolValue
		err = s.host.Call(ctx, w.to, methodReads, wrapperspb.String(string(f.file)), &reads)
		if reads.Value || err != nil && !errors.Is(err, iod.ErrGone) {
			return reads.Value, err
		} else if !inFlight {
			w.Close()
			return false, nil
		}
	}
	return false, context.Cause(ctx)
}

func (s *fifos) awaitOutlet(ctx context.Context, f *fifo, w *flow) error {
	if err := await(ctx, w); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if f.outlet == w {
		f.outlet = nil
	}
	return nil
}

// closeOutlet is for a node that takes the seat, whose readers it would rob.
func (s *fifos) closeOutlet(f *fifo) {
	s.mu.Lock()
	w := f.outlet
	if s.mu.Unlock(); w != nil {
		w.Close()
	}
}

// seek dials the seat, if there is one.
func (s *fifos) seek(ctx context.Context, f *fifo, who sys.Identity) error {
	found, err := s.seats.Find(ctx, string(f.file))
	if err != nil || found.Node == 0 || found.Node == s.host.Self {
		return err
	}
	return s.dial(ctx, f, found.Node, who, false)
}

// hearOfReader dials the node that calls if there are writers here. It answers whether the next reader has to call
// again.
func (s *fifos) hearOfReader(ctx context.Context, file *wrapperspb.StringValue) (*wrapperspb.BoolValue, error) {
	return s.dialCaller(ctx, special.File(file.GetValue()), true)
}

// resume is hearOfReader, but dials even without writers.
func (s *fifos) resume(ctx context.Context, file *wrapperspb.StringValue) (*wrapperspb.BoolValue, error) {
	return s.dialCaller(ctx, special.File(file.GetValue()), false)
}

func (s *fifos) dialCaller(ctx context.Context, file special.File, needsWriter bool) (*wrapperspb.BoolValue, error) {
	f := s.get(file)
	defer s.put(f)
	if s.leaveOwnSeat(f); s.seatOf(f) == ownSeat {
		return wrapperspb.Bool(true), nil
	}
	leave, err := s.enter(ctx, f)
	if err != nil {
		return nil, err
	}
	defer leave()
	from := ics.Caller(ctx)
	if err := s.settle(ctx, f); err != nil {
		return nil, err
	}
	s.mu.Lock()
	w := f.outlet
	s.mu.Unlock()
	if w != nil && w.to != from.Node {
		w.Close()
	} else if w != nil {
		if _, err := w.Sync(ctx); err != nil {
			return nil, err
		}
	}
	if w != nil && (w.Ending() || s.stopped(w)) { // closing it would drop what it is still sending
		if err := s.awaitOutlet(ctx, f, w); err != nil {
			return nil, err
		}
	}
	if err := s.pruneLeftovers(ctx, f); err != nil {
		return nil, err
	}
	err = s.dial(ctx, f, from.Node, s.linkUser(f), needsWriter)
	s.mu.Lock()
	defer s.mu.Unlock()
	return wrapperspb.Bool(f.outlet != nil), err
}

// linkUser returns the user whose share of the links is used when a reader calls this node's writers.
func (s *fifos) linkUser(f *fifo) sys.Identity {
	s.mu.Lock()
	defer s.mu.Unlock()
	who := relay.Nobody()
	if f.charged {
		who.EUID = f.uid
	}
	return who
}

// stopped reports whether an outlet has closed its end before end-of-file, because the readers had closed.
func (s *fifos) stopped(w *flow) bool {
	_, open := w.Unread()
	s.mu.Lock()
	defer s.mu.Unlock()
	return !open && !w.over
}

// nothingIf is nil for the errors after which the kernel knows what to do.
func nothingIf(err error, harmless ...error) error {
	for _, e := range harmless {
		if errors.Is(err, e) {
			return nil
		}
	}
	return err
}

// written reports whether a fifo that has just been opened to read has a writer, or has had one since: one that was
// blocked may be gone at once.
func written(fd int) bool {
	scratch, err := sys.Pipe(sys.PipeBuffer)
	if err != nil {
		return false
	}
	defer usock.CloseAll(scratch[:])
	n, err := unix.Tee(fd, scratch[1], 1, unix.SPLICE_F_NONBLOCK)
	return n > 0 || errors.Is(err, unix.EAGAIN) || sys.Events(fd, unix.POLLIN) != 0
}

// source returns the functions for the end of a link to the readers' node.
func (s *fifos) source(f *fifo, to id.Node) relay.End {
	w := &flow{to: to}
	return relay.End{
		OpenWriter: func() (int, error) { return f.file.Open(unix.O_WRONLY) },
		Keep:       func(l relay.Leftover) { s.keepLeftover(f, s.host.Self, l) },
		More: func(int) bool {
			s.mu.Lock()
			opening := f.writers.busy()
			// One that is through may have written since the link has looked.
			w.over, w.newWriter = !opening && !w.newWriter, opening
			more := !w.over
			if s.mu.Unlock(); opening {
				_ = retry.Pause(s.ctx, lookTime)
			}
			return more
		},
		Joined: func(l *relay.Link) {
			w.Link, w.over = l, l.Exhausted()
			s.mu.Lock()
			defer s.mu.Unlock()
			f.outlet, w.newWriter = w, true
			s.takeLeftover(f, s.host.Self).Close()
			s.start(f, func() { _ = s.awaitOutlet(s.ctx, f, w) })
		}}
}
