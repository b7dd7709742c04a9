package fifo

import (
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/id"
	"ssi/internal/special"
	"ssi/internal/sys"
	"ssi/ipc/relay"
)

// dial makes the link unless there is one, or no reader, or no writer. called says that there is a reader; otherwise
// there is a writer. Dialing continues after ctx has ended, because it may already have completed a program's open.
func (s *fifos) dial(ctx context.Context, f *fifo, to id.Node, who sys.Identity, called bool) error {
	// If this node has just lost ownership, an admit that is still running would take the new end for a reader.
	select {
	case f.admitting <- struct{}{}:
		<-f.admitting
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	select {
	case f.dialing <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	f.checking.Lock() // the same holds for reads
	setup := s.relay.NewSetup(relay.Call{Kind: kind, Address: []byte(f.file), Name: s.nameOf(f), Who: who})
	f.checking.Unlock()
	setup.Node = to
	select {
	case err := <-s.startLink(f, setup, called):
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// restoreSetup continues a dial of the previous daemon.
func (s *fifos) restoreSetup(setup *relay.Setup) {
	f := s.get(special.File(setup.Call.Address))
	defer s.put(f)
	select {
	case f.dialing <- struct{}{}:
		s.startLink(f, setup, true)
	default: // a fifo has one at a time
		setup.Close()
	}
}

// startLink calls link in a goroutine, which then releases f.dialing. It sends no result if the daemon is stopping.
func (s *fifos) startLink(f *fifo, setup *relay.Setup, called bool) <-chan error {
	result := make(chan error, 1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.start(f, func() {
		<-s.running
		if err := s.link(f, setup, called); s.ctx.Err() == nil {
			setup.Close()
			<-f.dialing
			result <- nothingIf(err, unix.ENOENT, unix.ENXIO, iod.ErrGone)
		}
	})
	return result
}

// link does the work of dial. It opens each end only when the opposite one is known to have a program.
func (s *fifos) link(f *fifo, setup *relay.Setup, called bool) error {
	s.mu.Lock()
	linked, opening := f.outlet != nil, f.writers.busy()
	if s.mu.Unlock(); linked {
		return nil
	}
	if called && !opening {
		if err := f.openSource(setup); err != nil || !written(setup.End()) {
			return err
		}
	}
	link, err := setup.Dial(s.ctx, setup.Node)
	if err != nil {
		return err
	}
	// The link ends by POLLHUP, which a fifo shows only to a reader that has seen a writer.
	if err = f.openSource(setup); err == nil {
		err = errors.Join(f.touch(), s.usher(f, &f.writers, unix.O_RDONLY))
	}
	if err != nil {
		link.Close()
		return err
	}
	return setup.Join(link, s.source(f, setup.Node))
}

// openSource gives a Setup a reading end of the fifo, unless it has one.
func (f *fifo) openSource(setup *relay.Setup) error {
	if setup.End() >= 0 {
		return nil
	}
	fd, err := setup.Open(f.file.OpenCall(unix.O_RDONLY))
	if err != nil {
		return err
	}
	return unix.Close(fd)
}
