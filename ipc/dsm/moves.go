package dsm

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// A process that moves leaves its pages where they are. Who has stopped it maps the object's file on the target, and
// makes the userfaultfd (package image); both nodes hold the object meanwhile. The target does not wait for Joined:
// the home may be the node that the process leaves, which can register it only when the move has failed.

// moveTime is how long an object is held for a move, and how long the home waits for one to end.
const moveTime = 10 * time.Minute

// untracedTime is how long the result of checkUntraced is reused while the object is held.
const untracedTime = 2 * time.Second

// lease is an object that is held for a move.
type lease struct {
	o      *Object
	since  time.Time
	holds  bool    // it must not become native
	joiner id.Node // see awaitJoin
}

// Recognize adds a kind of objects that need not be shared yet when a process moves that has one mapped. share returns
// what Service.Share does, or nil if the mapping is of another kind. It is called before Run.
func (s *Service) Recognize(share func(pid int, m sys.Mapping) (*Object, error)) {
	s.kinds = append(s.kinds, share)
}

func (s *Service) handleMoves() {
	s.h.API.Handle(api.MethodHoldMapping, api.Limited(true, api.Answers(s.holdMapping)))
	s.h.API.Handle(api.MethodHoldMemory, api.Limited(true, api.Answers(s.holdMemory)))
	s.h.API.Handle(api.MethodServeMapping, api.Limited(true, api.Answers(s.serveMapping)))
	s.h.API.Handle(api.MethodReleaseMemory, api.Limited(true, api.Answers(
		func(_ context.Context, held api.HeldMemory) (struct{}, error) {
			s.mu.Lock()
			defer s.unlock()
			s.endLease(held.Token)
			return struct{}{}, nil
		})))
}

func (s *Service) holdMapping(_ context.Context, p api.Mapping) (held api.HeldMemory, err error) {
	defer s.h.Sections.Enter(nil)()
	tids, _ := proc.Numbers(fmt.Sprintf("/proc/%d/task", p.PID)) // it has ended
	s.mu.Lock()
	for _, tid := range tids { // it stands still, so it has made its calls; and soon it is a surrogate
		delete(s.passed, tid)
	}
	s.unlock()
	m, ok := sys.MappingAt(p.PID, p.Start)
	if !ok {
		return held, nil
	}
	var o *Object
	for _, share := range s.kinds {
		if o == nil && err == nil {
			o, err = share(p.PID, m)
		}
	}
	if o == nil && err == nil {
		o = s.First("", func(o *Object) bool { return o.is(p.PID, m) })
	}
	if o == nil {
		return held, err
	}
	if o.State().Native { // else the process would get SIGBUS when it has moved
		err = errors.Join(err, o.checkUntraced(), sys.ServesFaults())
	}
	s.mu.Lock()
	defer s.unlock()
	if err = errors.Join(err, o.failed); err != nil {
		o.release()
		return held, err
	}
	return s.lend(o, false), nil
}

// checkUntraced fails if a user of a native object cannot be registered, because another program traces it. The check
// reads the mappings of all processes, so the members of a group, which hold the object one after another, share one.
func (o *Object) checkUntraced() error {
	o.s.mu.Lock()
	checked := o.leases > 0 && time.Since(o.untraced) < untracedTime
	if o.s.unlock(); checked {
		return nil
	}
	for pid := range o.Users() {
		if tracer := tracerOf(pid); tracer != 0 && !isOurs(tracer) {
			return fmt.Errorf("process %d shares the memory and is being traced", pid)
		}
	}
	o.s.mu.Lock()
	defer o.s.unlock()
	o.untraced = time.Now()
	return nil
}

func (s *Service) holdMemory(ctx context.Context, p api.HeldMemory) (held api.HeldMemory, err error) {
	defer s.h.Sections.Enter(nil)()
	key := Key{p.Home, p.Name}
	var o *Object
	if err = sys.ServesFaults(); err != nil {
		return held, fmt.Errorf("userfaultfd: %w", err)
	} else if key.Home != s.h.Self {
		o, err = s.join(ctx, key, func(o *Object) bool { return o.party != nil || o.noted })
	} else if o = s.Find(key); o == nil {
		err = fmt.Errorf("%s: %w", key, unix.ENOENT)
	}
	if err != nil {
		return held, err
	}
	s.mu.Lock()
	defer s.unlock()
	return s.lend(o, true), nil
}

// lend makes a lease of a reference.
func (s *Service) lend(o *Object, holds bool) api.HeldMemory {
	token := rand.Uint64() // those of an earlier life mean nothing
	if s.leases[token] = (lease{o: o, since: time.Now(), holds: holds}); holds {
		o.holdLocked()
	}
	o.leases++
	kick(s.made)
	return api.HeldMemory{Home: o.Key.Home, Name: o.Key.Name, Token: token, PID: os.Getpid(), FD: o.fd}
}

// awaitJoin keeps an object for a node that is about to repeat its Join, and may have the only process that uses it.
func (o *Object) awaitJoin(n id.Node) {
	const rejoinTime = time.Minute
	o.refs++
	o.s.leases[o.s.lend(o, false).Token] = lease{o: o, joiner: n, since: time.Now().Add(rejoinTime - moveTime)}
}

func (s *Service) endLease(token uint64) {
	l, is := s.leases[token]
	if !is {
		return
	}
	delete(s.leases, token)
	if n := l.joiner; n != 0 && l.o.visits[n] == nil && !slices.Contains(l.o.joins, n) {
		l.o.complain(l.o.journal.setStamp(nodeStampAt(n), stamp{}))
	}
	if l.o.leases--; l.holds {
		l.o.holds--
	}
	l.o.release()
}

func (s *Service) serveMapping(_ context.Context, p api.Mapping) (none struct{}, _ error) {
	s.mu.Lock()
	l := s.leases[p.Token]
	if l.holds {
		l.o.refs++
		defer l.o.Close()
	}
	s.unlock()
	m, ok := sys.MappingAt(p.PID, p.Start)
	if !l.holds || !ok || !l.o.is(p.PID, m) {
		return none, errors.New("iod no longer holds the shared memory")
	}
	pidfd, err := unix.PidfdOpen(p.PID, 0)
	if err != nil {
		return none, err
	}
	defer func() { _ = unix.Close(pidfd) }()
	fd, err := unix.PidfdGetfd(pidfd, p.Uffd, 0)
	if err != nil {
		return none, err
	}
	uffd, err := begin(fd)
	if err != nil {
		return none, err
	}
	defer func() { _ = uffd.Close() }()
	return none, l.o.register(p.PID, uffd, window{p.Start, p.End, m.Offset + p.Start - m.Start}, p.Private)
}
