package fifo

import (
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/special"
	"ssi/internal/sys"
	"ssi/ipc/relay"
)

// prepareReader returns when the writers of all nodes are writers here.
func (s *fifos) prepareReader(ctx context.Context, f *fifo, o opener) error {
	s.leaveOwnSeat(f)
	err := s.takeSeat(ctx, f, o)
	if err == nil && s.seatOf(f) == theSeat {
		err = errors.Join(s.callWriters(ctx, f), s.pruneLeftovers(ctx, f))
	}
	s.mu.Lock()
	linked := len(f.inlets) > 0
	s.mu.Unlock()
	if linked { // also after an error: a link may have stayed for this reader
		err = errors.Join(err, s.usher(f, &f.readers, unix.O_RDWR))
	}
	return err
}

// takeSeat makes a reader one of the seat.
func (s *fifos) takeSeat(ctx context.Context, f *fifo, o opener) error {
	for {
		if seated, err := s.arrive(f, o, noSeat); seated {
			return err
		}
		found, release, err := s.readers.Claim(ctx, string(f.file))
		if err != nil {
			return err
		}
		switch {
		case found.Node == s.host.Self:
		case found.Node == 0:
			s.closeOutlet(f)
			_, err = s.arrive(f, o, theSeat)
		case isDaemon(o.TID): // rexecd repeats its claim until the source of a migration has closed the FIFO
			err = unix.EBUSY
		case proc.LocalView(o.TID):
			s.closeOutlet(f)
			_, err = s.arrive(f, o, ownSeat)
		default:
			err = unix.EBUSY
			s.host.Log.Warn("cannot open a fifo for reading: another node reads it", "op", kind, "name", s.nameOf(f),
				"pid", o.TID, "peer", found.Node, "todo", "run its readers on one node, or under localview")
		}
		if release(); found.Node != s.host.Self {
			return err
		}
	}
}

func (s *fifos) nameOf(f *fifo) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return f.name
}

func (s *fifos) seatOf(f *fifo) seat {
	s.mu.Lock()
	defer s.mu.Unlock()
	return f.seat
}

// leaveOwnSeat gives that up if it has no readers: no other node asks for it.
func (s *fifos) leaveOwnSeat(f *fifo) {
	if s.seatOf(f) == ownSeat {
		s.vacate(f)
	}
}

// arrive counts a reader if this node has a seat, or is to take one.
func (s *fifos) arrive(f *fifo, o opener, take seat) (seated bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if take != noSeat {
		f.seat, f.dialers = take, nil
	} else if f.seat == noSeat {
		return false, nil
	}
	f.arrivals++
	f.readers.add(o)
	return true, f.note()
}

// callWriters has the nodes with writers dial.
func (s *fifos) callWriters(ctx context.Context, f *fifo) error {
	s.mu.Lock()
	nodes := slices.Collect(maps.Keys(f.dialers))
	if f.dialers == nil {
		nodes = s.host.Others()
	}
	f.dialers = map[id.Node]bool{}
	ending := slices.DeleteFunc(slices.Collect(maps.Values(f.inlets)), func(w *flow) bool { return !w.ending() })
	s.mu.Unlock()
	for _, w := range ending { // so that its node knows
		_ = await(ctx, w)
	}
	errs := make([]error, len(nodes))
	var all sync.WaitGroup
	for i, n := range nodes {
		all.Go(func() {
			var linked wrapperspb.BoolValue
			method := methodReader
			if s.hasLeftover(f, n) {
				method = methodResume
			}
			err := s.host.Call(ctx, n, method, wrapperspb.String(string(f.file)), &linked)
			if !errors.Is(err, iod.ErrGone) && !errors.Is(err, iod.ErrAbsent) {
				errs[i] = err
			}
			if linked.Value || errs[i] != nil {
				s.dialed(f, n)
			}
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

func await(ctx context.Context, w *flow) error {
	select {
	case <-w.Done():
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// dialed notes a node that the next reader has to call, and reports whether the seat is here.
func (s *fifos) dialed(f *fifo, n id.Node) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f.dialers != nil {
		f.dialers[n] = true
	}
	return f.seat == theSeat
}

// openSink opens a fifo for a writer of another node. ENXIO says that there is no reader. setup may be nil.
func (s *fifos) openSink(f *fifo, from id.Node, setup *relay.Setup) (int, error) {
	if !s.dialed(f, from) {
		return -1, unix.ENXIO
	}
	s.mu.Lock()
	f.readers.busy()
	opening := slices.Clone(f.readers.openers)
	s.mu.Unlock()
	fd, err := s.openWriter(f, setup, len(opening) > 0)
	if err == nil && slices.ContainsFunc(opening, opener.interrupted) && !s.hasReader(f) {
		_ = unix.Close(fd)
		return -1, unix.ENXIO // the reader has left its open just before the writer came, and will repeat it
	}
	return fd, err
}

// hasReader reports whether another process of this node reads a fifo, or is opening it to do so.
func (s *fifos) hasReader(f *fifo) bool {
	in, known := inodeAt(unix.AT_FDCWD, string(f.file))
	return s.busy(&f.readers) || !known || openFifos(unix.S_IRUSR)[in]
}

// openWriter opens a fifo for writing. If readers are in their open, it lets them through.
func (s *fifos) openWriter(f *fifo, setup *relay.Setup, opening bool) (int, error) {
	if opening { // from the moment that a reader wakes, there must be a writer
		both, _ := setup.Open(f.file.OpenCall(unix.O_RDWR)) // then the next one fails, too
		defer func() { _ = unix.Close(both) }()
	}
	fd, err := setup.Open(f.file.OpenCall(unix.O_WRONLY))
	if errors.Is(err, unix.ENOENT) {
		return -1, unix.ENXIO
	} else if err != nil {
		return -1, err
	}
	if err := s.usher(f, &f.readers, unix.O_RDWR); err != nil {
		return -1, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// admit is the relay.Dialer of the seat. It makes one link at a time, because the request of a crashed daemon can
// overlap that of its successor, and only one of them gets the leftover.
func (s *fifos) admit(ctx context.Context, c relay.Call) (end relay.End, err error) {
	f := s.get(special.File(c.Address))
	defer s.put(f)
	leave, err := s.enter(ctx, f)
	if err != nil {
		return end, err
	}
	defer leave()
	select {
	case f.admitting <- struct{}{}:
	case <-ctx.Done():
		return end, context.Cause(ctx)
	}
	end = s.sink(f, c.From)
	end.Settled = func() { <-f.admitting }
	if err = errors.Join(s.closeAbandoned(ctx, f, c.From), s.pruneLeftovers(ctx, f)); err == nil {
		end.FD, err = s.openSink(f, c.From, c.Setup)
	}
	if err != nil {
		end.Settled()
		return relay.End{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	end.Pending = s.takeLeftover(f, c.From)
	return end, nil
}

// closeAbandoned ends the links that a writers' node no longer has, so that its next link cannot overtake them.
func (s *fifos) closeAbandoned(ctx context.Context, f *fifo, from id.Node) error {
	for _, w := range s.inletsOf(f) {
		if w.to != from {
			continue
		}
		_, err := w.Sync(ctx)
		if err == nil && w.Ending() {
			err = await(ctx, w)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// sink returns the functions for the end of a link from a writers' node.
func (s *fifos) sink(f *fifo, from id.Node) relay.End {
	w := &flow{to: from}
	return relay.End{Keep: func(l relay.Leftover) { s.keepLeftover(f, from, l) },
		// What the readers have left is for the next one.
		More: func(fd int) bool {
			s.mu.Lock()
			defer s.mu.Unlock()
			w.over = !f.readers.busy() && sys.Unread(fd) == 0 && sys.Events(fd, 0)&unix.POLLERR != 0
			return !w.over
		},
		Joined: func(l *relay.Link) {
			s.mu.Lock()
			defer s.mu.Unlock()
			w.Link, f.inlets[l] = l, w
			s.start(f, func() {
				_ = await(s.ctx, w)
				s.mu.Lock()
				defer s.mu.Unlock()
				delete(f.inlets, l)
			})
		}}
}

// reads tells a node that has a link whether there is a reader for one more writer.
func (s *fifos) reads(ctx context.Context, file *wrapperspb.StringValue) (*wrapperspb.BoolValue, error) {
	f := s.get(special.File(file.GetValue()))
	defer s.put(f)
	f.checking.Lock()
	defer f.checking.Unlock()
	from := ics.Caller(ctx)
	fd, err := s.openSink(f, from.Node, nil)
	return wrapperspb.Bool(err == nil && unix.Close(fd) == nil), nil
}

func (s *fifos) seated(file string) (_ []byte, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.table[special.File(file)]
	return nil, f != nil && f.seat == theSeat
}

// stays gives the seat up unless there are readers, and reports whether it is here.
func (s *fifos) stays(file string) (_ []byte, ok bool) {
	if _, ok := s.seated(file); ok {
		f := s.get(special.File(file))
		defer s.put(f)
		s.vacate(f)
	}
	return s.seated(file)
}

// vacate gives up the seats of those that have no readers.
func (s *fifos) vacate(all ...*fifo) {
	idle := map[*fifo]int{}
	s.mu.Lock()
	for _, f := range all {
		if f.seat != noSeat && !f.readers.busy() {
			idle[f] = f.arrivals
		}
	}
	s.mu.Unlock()
	read := sync.OnceValue(func() map[inode]bool { return openFifos(unix.S_IRUSR) })
	for f, arrivals := range idle {
		// The list misses a descriptor that is on its way to another process.
		if in, known := inodeAt(unix.AT_FDCWD, string(f.file)); known && (read()[in] || f.touch() == nil) {
			continue
		} else if s.holdsData(f) {
			continue
		}
		var inlets []*relay.Link
		s.mu.Lock()
		if f.arrivals == arrivals {
			f.seat, inlets = noSeat, slices.Collect(maps.Keys(f.inlets))
			_ = os.Remove(f.seatFile()) // then the next life gives it up
		}
		s.mu.Unlock()
		for _, l := range inlets {
			l.Close()
		}
	}
}

// touch opens a fifo to write, and closes it. ENXIO says that it has no reader; one that it has may see the end of the
// file.
func (f *fifo) touch() error {
	fd, err := f.file.Open(unix.O_WRONLY)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}
