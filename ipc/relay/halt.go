package relay

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/internal/id"
	"ssi/internal/usock"
	"ssi/ipc/relay/journal"
)

// While a migration is undecided, its links are halted. A halted link has no goroutines and no streams. Its state is
// in its journal and its descriptors, as after a crash, and requests of the other end wait. Whoever has got a halted
// link must call Start, HandOver or Close.

// ErrBusy means that a link cannot move at the moment.
var ErrBusy = errors.New("its relay is passing descriptors, or recovering from a crash")

var errHalted = errors.New("the link is halted")

// halted is what a link has instead of its side.
type halted struct {
	journal.Files               // Kept is the mark of a fifo; see Loan
	over          chan struct{} // closed when the link runs or has ended
}

// setHalted makes a link that has no goroutines a halted one.
func (l *Link) setHalted(files journal.Files) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.halted == nil {
		l.halted = &halted{over: make(chan struct{})}
	}
	l.halted.Files, l.side, l.stream, l.frames = files, nil, nil, nil
	l.out.Store(nil)
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
}

// halt stops a running link. It reports false if the link has ended.
func (l *Link) halt() (bool, error) {
	l.mu.Lock()
	s, stream := l.side, l.stream
	switch {
	case l.halted != nil:
		defer l.mu.Unlock()
		return false, errors.New("the process has opened the file twice")
	case s == nil || l.ctx.Err() != nil:
		defer l.mu.Unlock()
		return false, nil
	case l.fetching:
		defer l.mu.Unlock()
		return false, ErrBusy
	}
	l.halted = &halted{over: make(chan struct{})}
	l.cancel(errHalted)
	l.mu.Unlock()
	ics.Abort(stream)
	files := journal.Files{End: -1, Kept: -1}
	switch s := s.(type) {
	case *socket:
		s.interrupt()
		<-l.stopped
		files.End = s.release()
	case *pipe:
		s.interrupt()
		<-l.stopped
		files.End, files.Kept = s.release(), s.mark
	}
	l.setHalted(files)
	return true, nil
}

// settle checks that the journal of a halted link has its whole state.
func (l *Link) settle() error {
	r, busy := l.relay, len(l.fetched) > 0
	r.mu.Lock()
	for _, o := range r.offers {
		busy = busy || o.link == l
	}
	r.mu.Unlock()
	if err := l.journal.TryRecover(); err != nil {
		return fmt.Errorf("%w: %w", ErrBusy, err)
	} else if busy || !l.journal.Settled() {
		return ErrBusy
	}
	return nil
}

// beginFetch keeps the link from being halted while it delivers descriptors.
func (l *Link) beginFetch() (end func(), _ error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fetching = l.ctx.Err() == nil
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.fetching = false
	}, context.Cause(l.ctx)
}

// awaitStart waits while a link, which may be nil, is halted. It reports whether that was so, and is over.
func (l *Link) awaitStart(ctx context.Context) bool {
	if l == nil {
		return false
	}
	l.mu.Lock()
	h := l.halted
	l.mu.Unlock()
	if h == nil {
		return false
	}
	select {
	case <-h.over:
		return true
	case <-ctx.Done():
		return false
	}
}

// Start lets a halted link run, also after a crash.
func (l *Link) Start() { l.StartAfter(nil) }

// StartAfter is like Start, but the link does nothing until ready is closed, unless that is nil.
func (l *Link) StartAfter(ready <-chan struct{}) {
	l.journal.SetTentative(false)
	l.mu.Lock()
	h := l.halted
	l.side, l.halted = l.newSide(End{FD: h.End, Shared: l.shared}), nil
	if p, is := l.side.(*pipe); is {
		p.reads, p.mark = l.journal.Source(), h.Kept
	}
	l.mu.Unlock()
	close(h.over)
	if l.relay.ctx.Err() != nil {
		l.Close()
	}
	go func() { // see Relay.run
		if ready != nil {
			<-ready
		}
		l.rerun()
	}()
}

// HandOver ends a halted, Movable link whose Export has been adopted by a node.
func (l *Link) HandOver(to id.Node) {
	l.journal.SetSuccessor(to)
	l.unstore(-1)
	l.closeHalted()
	go l.announce() // see Relay.run
}

// closeHalted closes the descriptors of a halted link.
func (l *Link) closeHalted() {
	usock.CloseAll([]int{l.halted.End, l.halted.Kept})
	l.halted.Files = journal.Files{End: -1, Kept: -1}
}

// fileID identifies a pipe or socket.
type fileID struct{ device, inode uint64 }

func identify(fd int) fileID {
	st, _ := cachedStat(fd) // a closed end is no file
	return fileID{st.Dev, st.Ino}
}

// cachedStat returns the type and identity of a file without asking its server, which may be this daemon.
func cachedStat(fd int) (unix.Stat_t, error) {
	var x unix.Statx_t
	err := unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE|unix.STATX_INO, &x)
	return unix.Stat_t{Mode: uint32(x.Mode), Ino: x.Ino, Dev: unix.Mkdev(x.Dev_major, x.Dev_minor),
		Rdev: unix.Mkdev(x.Rdev_major, x.Rdev_minor)}, err
}
