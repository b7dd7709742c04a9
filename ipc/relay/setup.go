package relay

import (
	"math/rand/v2"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay/relaypb"
)

const kindSetup = "setup"

// Setup is one node's part of a link that is being made. A program notices connect(2), accept(2) or the open of a fifo
// at once, so a Setup stores the descriptor from that moment until the link has its journal. It also stores the link's
// number, with which the next daemon dials the same link again. One goroutine at a time may use it.
type Setup struct {
	SetupState
	relay   *Relay
	record  *Record
	fds     []int
	closing sync.Once
	orphan  bool // it waits for the other node to dial again; guarded by Relay.mu
}

// SetupState is the stored part of a Setup.
type SetupState struct {
	Call Call
	Note []byte  // is for the owner, and stored by Dial
	Node id.Node // the other node; 0 before Dial
	// These are read-only.
	Number    uint64
	Answering bool
}

// NewSetup returns a Setup for dialing. The caller must close it, unless Dial succeeds.
func (r *Relay) NewSetup(c Call) *Setup {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.addSetup(SetupState{Call: c, Number: rand.Uint64() | 1})
}

// addSetup is called with mu.
func (r *Relay) addSetup(state SetupState) *Setup {
	s := &Setup{SetupState: state, relay: r, record: r.NewRecord(kindSetup)}
	r.setups[s.Number] = s
	return s
}

// HandleSetups makes Recover call resume for each Setup of a kind with which the previous daemon was dialing. resume
// owns the Setup, and must not wait.
func (r *Relay) HandleSetups(kind string, resume func(*Setup)) { r.resumers[kind] = resume }

// Accept accepts a connection, which becomes the End of a new Setup. It fails with EAGAIN if none is waiting.
func (r *Relay) Accept(listener int, c Call) (*Setup, error) {
	if sys.Events(listener, unix.POLLIN) == 0 {
		return nil, unix.EAGAIN
	}
	s := r.NewSetup(c)
	if err := s.capture(sys.Call{Nr: unix.SYS_ACCEPT4,
		Args: [6]uint64{uint64(listener), 0, 0, unix.SOCK_NONBLOCK | unix.SOCK_CLOEXEC}}); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

func (s *Setup) capture(call sys.Call) error {
	fd, err := s.record.capture(call, s.SetupState, s.fds...)
	if err == nil {
		s.fds = append(s.fds, fd)
	}
	return err
}

// Open makes a system call that returns a descriptor, of which the Setup keeps a duplicate. s may be nil.
func (s *Setup) Open(call sys.Call) (int, error) {
	if s == nil {
		return makeCall(call)
	} else if err := s.capture(call); err != nil {
		return -1, err
	}
	return dup(s.End())
}

// Socket returns a descriptor of the Setup's non-blocking socket, which the first call creates. A helper process of
// the previous daemon may still connect that socket. If s is nil, each call creates one.
func (s *Setup) Socket(family, kind int) (int, error) {
	if s.End() < 0 {
		fd, err := unix.Socket(family, kind|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		if s == nil || err != nil {
			return fd, err
		}
		s.fds = []int{fd}
		if err := s.record.Store(s.SetupState, fd); err != nil {
			return -1, err
		}
	}
	return dup(s.End())
}

// End returns the Setup's latest descriptor, which is valid until Close, or -1. s may be nil.
func (s *Setup) End() int {
	if s == nil || len(s.fds) == 0 {
		return -1
	}
	return s.fds[len(s.fds)-1]
}

// connected reports whether End is a connected socket.
func (s *Setup) connected() bool {
	_, err := unix.Getpeername(s.End())
	return err == nil
}

// Join is Link.Join with End as the descriptor. It closes the Setup, which need not be the one that dialed the link.
func (s *Setup) Join(l *Link, e End) (err error) {
	if e.FD, err = dup(s.End()); err != nil {
		s.Close()
		l.Close()
		return err
	}
	e.Settled = s.Close
	return l.Join(e)
}

// Close discards a Setup, which may be nil or closed.
func (s *Setup) Close() {
	if s == nil {
		return
	}
	s.closing.Do(func() {
		s.record.Drop()
		usock.CloseAll(s.fds)
		s.relay.mu.Lock()
		defer s.relay.mu.Unlock()
		delete(s.relay.setups, s.Number)
	})
}

// claim returns the Setup for answering a link. It returns nil while an earlier request for the link is being served.
func (r *Relay) claim(n id.Node, number uint64) *Setup {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.setups[number]
	if s == nil {
		return r.addSetup(SetupState{Node: n, Number: number, Answering: true})
	} else if !s.orphan || s.Node != n {
		return nil
	}
	s.orphan = false
	return s
}

// awaitRedial keeps an answering Setup until it is claimed, or the other node no longer dials its link.
func (s *Setup) awaitRedial() {
	r := s.relay
	r.mu.Lock()
	defer r.mu.Unlock()
	if s.orphan = true; r.ctx.Err() != nil {
		return
	}
	r.wg.Go(func() {
		_ = r.host.AwaitMembership(r.ctx) // the loop notices
		for range retry.Until(r.ctx, lastAttempt, tendTime) {
			err := r.host.Call(r.ctx, s.Node, methodSync, &relaypb.Position{Link: s.Number}, &relaypb.Position{})
			r.mu.Lock()
			claimed := !s.orphan
			s.orphan = s.orphan && !gone(err)
			if r.mu.Unlock(); claimed {
				return
			} else if gone(err) {
				s.Close()
				return
			}
		}
	})
}

// restoreSetup takes over a Setup of the previous daemon.
func (r *Relay) restoreSetup(rec *Record, state SetupState, fds []int) {
	s := &Setup{SetupState: state, relay: r, record: rec, fds: fds}
	r.mu.Lock()
	r.setups[s.Number] = s
	linked := r.links[s.Number] != nil || r.relays(s.End())
	r.mu.Unlock()
	switch resume := r.resumers[s.Call.Kind]; {
	case !linked && s.Answering:
		s.awaitRedial()
	case !linked && resume != nil:
		resume(s)
	default:
		s.Close()
	}
}

// relays reports whether fd is the socket of a recovered link.
func (r *Relay) relays(fd int) bool {
	cookie := Cookie(fd)
	for _, l := range r.recovered {
		if s, is := l.side.(*socket); is && cookie != 0 && Cookie(s.fd) == cookie {
			return true
		}
	}
	return false
}

// Cookie returns a number that identifies a socket until the machine restarts, or 0 for any other descriptor.
func Cookie(fd int) uint64 {
	cookie, _ := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_COOKIE)
	return cookie
}
