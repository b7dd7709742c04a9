package dsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/api"
	"ssi/internal/expiry"
	"ssi/internal/futex"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/mapguard"
	"ssi/internal/rate"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/ipc/coherence"
)

const (
	pageSize = coherence.PageSize
	// sweepTime is how often it is looked whether processes have ended: a userfaultfd does not tell.
	sweepTime = 100 * time.Millisecond
	// lingerTime spares the processes at home a stop for each of some short visits.
	lingerTime = time.Second
	// MaxName is the longest name of an object, in bytes.
	MaxName = 255
)

// ErrLost says that pages have died with a node. Toward a program it is EIO.
var ErrLost = fmt.Errorf("the shared memory was on a node that has died: %w", unix.EIO)

// Key names an object in the cluster. The Name begins with its kind, as "sysv/16777216", and is not given to another
// object while any node may know it.
type Key struct {
	Home id.Node
	Name string
}

func (k Key) String() string { return fmt.Sprintf("%s of node %d", k.Name, k.Home) }

// File is an object at its home.
type File struct {
	*os.File // of tmpfs, open to read and write. It stays the caller's
	// Seen is what proc_pid_maps(5) shows for it, if that is another file: one of FUSE that passes through to it.
	Seen sys.FileID
}

// Service is the shared memory of a node.
type Service struct {
	h           *iod.Host
	shelf       *keeper.Shelf
	poll, timer int // epoll(7) of the userfaultfds; a timerfd in it
	ctx         context.Context
	cancel      context.CancelFunc
	tasks       sync.WaitGroup
	kinds       []func(int, sys.Mapping) (*Object, error) // see Recognize
	withheld    func(name string) bool                    // see Withhold; may be nil
	settled     chan struct{}                             // closed when no other node has pages of an earlier life
	futexes     *futex.Watcher
	guard       mapguard.Guard
	unguarded   sync.Once     // reports that the guard does not work
	noHelper    sync.Once     // reports that events cannot be read
	made        chan struct{} // for sweep

	mu         sync.Mutex
	objects    map[Key]*Object
	all        map[*Object]bool // also those that are lost
	serial     uint64
	mappings   map[sys.Userfault]*mapping
	links      map[id.Node]*link
	inherited  map[id.Node]bool // nodes with visits of the previous iod, until they have a link
	users      rate.Shares      // of mappings
	events     *eventLog
	unsent     []*link
	leases     map[uint64]lease
	stalled    map[*Object]bool
	due        time.Time      // of the timer
	waits      map[int]*fault // by thread
	forked     time.Time      // when there last was a new mapping
	robust     robust
	membership membership
	stops
	scratch [pageSize]byte
}

func newService(h *iod.Host) *Service {
	s := &Service{h: h, poll: -1, settled: make(chan struct{}), made: make(chan struct{}, 1),
		futexes: futex.NewWatcher(), objects: map[Key]*Object{}, all: map[*Object]bool{},
		mappings: map[sys.Userfault]*mapping{}, links: map[id.Node]*link{}, stalled: map[*Object]bool{},
		waits: map[int]*fault{}, stops: newStops(), leases: map[uint64]lease{}, inherited: map[id.Node]bool{}}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// New takes over what an earlier life has left. Run must follow.
func New(h *iod.Host) (s *Service, err error) {
	s = newService(h)
	if s.poll, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC); err == nil {
		s.timer, err = unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	}
	if err == nil {
		s.membership.expiry = time.NewTimer(0)
		s.membership.wake, err = expiry.NewAlarm()
	}
	if err == nil {
		err = cmp.Or(s.listen(s.timer), s.recover())
	}
	if err != nil {
		return nil, fmt.Errorf("shared memory: %w", err)
	}
	s.guardRecovered()
	h.Transport.HandleBulk(streamName, s.accept)
	h.API.Handle(api.MethodPages, api.Limited(false, api.Answers(s.pages)))
	h.Transport.Handle(methodOwnerLives, ics.Unary(s.serveOwnerLives))
	h.Transport.Handle(methodResyncs, ics.Unary(serveResyncs))
	h.Calls.Handle(unix.SYS_MADVISE, s.nativeOnly)
	h.Calls.Handle(unix.SYS_REMAP_FILE_PAGES, s.nativeOnly)
	s.handleMoves()
	return s, nil
}

// Run serves until ctx ends. The objects stay with PID 1.
func (s *Service) Run(ctx context.Context) error {
	stop := context.AfterFunc(ctx, s.cancel)
	defer stop()
	s.tasks.Go(func() { s.h.FollowLease(s.ctx, s.renewMembership) })
	s.tasks.Go(s.watchMembership)
	s.tasks.Go(s.runAlarm)
	s.undoAttempts()
	s.settle()
	s.tasks.Go(s.registerRecovered)
	s.tasks.Go(s.serveFaults)
	s.tasks.Go(func() { s.futexes.Run(s.ctx, s.lookForWaiters) })
	s.sweep()
	s.mu.Lock() // after it nobody adds to tasks
	s.wakeIn(1)
	s.mu.Unlock()
	s.tasks.Wait()
	s.events.stopRescuer()
	return nil
}

// start runs a task, unless the service ends. s.mu is held.
func (s *Service) start(task func()) {
	if s.ctx.Err() == nil {
		s.tasks.Go(task)
	}
}

// unlock also sends what was said under the lock.
func (s *Service) unlock() {
	for n := len(s.unsent); n > 0; n = len(s.unsent) {
		l := s.unsent[n-1]
		s.unsent = s.unsent[:n-1]
		l.flush(true)
	}
	s.mu.Unlock()
}

func kick(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Share lets other nodes join a file of this one, as long as the result is open or any of them takes part. That alone
// changes nothing for it. If the name is known, the result is that object.
func (s *Service) Share(name string, f File) (*Object, error) {
	s.mu.Lock()
	defer s.unlock()
	return s.open(Key{s.h.Self, name}, f)
}

// Join takes part in an object of another node, as long as the result is open or mapped. The error is ENOENT if the
// home has no such object, and EBUSY if a process there cannot be registered.
func (s *Service) Join(ctx context.Context, key Key) (*Object, error) {
	return s.join(ctx, key, func(o *Object) bool { return o.party != nil })
}

func (s *Service) join(ctx context.Context, key Key, done func(*Object) bool) (o *Object, err error) {
	if key.Home == s.h.Self {
		return nil, fmt.Errorf("join %s: this node is its home: %w", key, unix.EINVAL)
	}
	const maxLabel = 249 // memfd_create(2)
	label := strings.TrimPrefix(api.MemoryOfOthers, "/memfd:") + key.Name
	f, err := sys.MemoryFile(label[:min(len(label), maxLabel)], 0, nil)
	if err != nil {
		return nil, fmt.Errorf("join %s: %w", key, err)
	}
	defer func() { _ = f.Close() }()
	if err := f.Chmod(0o600); err != nil { // who is lent it to read must not open it anew
		return nil, fmt.Errorf("join %s: %w", key, err)
	}
	s.mu.Lock()
	defer s.unlock()
	if err := s.linkInherited(ctx); err != nil {
		return nil, fmt.Errorf("join %s: %w", key, err)
	}
	for range 3 { // the request may have been for an earlier life of its role
		if o, err = s.open(key, File{File: f}); err != nil {
			return nil, err
		}
		if err = o.await(ctx, func() bool { return o.failed == nil && done(o) }); err == nil {
			return o, nil
		}
		if o.release(); !errors.Is(err, ErrLost) {
			break
		}
	}
	return nil, fmt.Errorf("join %s: %w", key, err)
}

// Find is the object of a key if this node has it, or nil. The caller closes it.
func (s *Service) Find(key Key) *Object {
	s.mu.Lock()
	defer s.unlock()
	o := s.objects[key]
	if o != nil {
		o.refs++
	}
	return o
}

// Objects is those whose names have a prefix, also lost ones. The caller closes them. Before Run they are what an
// earlier life has left; what nobody has open then is forgotten as if it had been closed.
func (s *Service) Objects(prefix string) (found []*Object) {
	s.mu.Lock()
	defer s.unlock()
	for o := range s.all {
		if strings.HasPrefix(o.Key.Name, prefix) {
			o.refs++
			found = append(found, o)
		}
	}
	return found
}

// First is the object with a prefix that f is true of, or nil. The caller closes it.
func (s *Service) First(prefix string, f func(*Object) bool) (found *Object) {
	for _, o := range s.Objects(prefix) {
		if found == nil && f(o) {
			found = o
		} else {
			o.Close()
		}
	}
	return found
}

func (s *Service) open(key Key, f File) (*Object, error) {
	o := s.objects[key]
	if o == nil {
		var err error
		if o, err = s.create(key, f); err != nil {
			return nil, fmt.Errorf("share %s: %w", key, err)
		}
		if !o.atHome() {
			o.sendJoin()
		}
	}
	o.refs++
	return o, nil
}

// sweep forgets the mappings of processes that have ended, and what follows from that, until the service ends.
func (s *Service) sweep() {
	for retry.Pause(s.ctx, sweepTime) == nil {
		s.mu.Lock()
		idle := len(s.leases) == 0
		for token, l := range s.leases {
			if time.Since(l.since) > moveTime || l.o.visits[l.joiner] != nil {
				s.endLease(token)
			}
		}
		for o := range s.all {
			o.prune()
			o.age()
			o.tidy()
			idle = idle && o.native()
		}
		if len(s.mappings) == 0 {
			s.events.stopRescuer()
		}
		s.unlock()
		if idle {
			select {
			case <-s.made:
			case <-s.ctx.Done():
			}
		}
	}
}

// receive takes a message of another node.
func (s *Service) receive(from id.Node, name string, m coherence.Message) {
	if m.Kind < coherence.Joined {
		s.receiveAtHome(s.objects[Key{s.h.Self, name}], from, name, m)
	} else {
		s.receiveAsMember(s.objects[Key{from, name}], from, name, m)
	}
}

// down ends all that this node has had with another one.
func (s *Service) down(n id.Node, why error) {
	for _, o := range s.objects {
		o.part(n, why)
	}
}

// part ends the sharing of an object with a node.
func (o *Object) part(n id.Node, why error) {
	switch {
	case o.Key.Home == n && o.member == nil:
		o.lose(why)
	case o.Key.Home == n:
		o.s.h.Log.Warn("shared memory is lost with its home node; accessing it raises SIGBUS", "op", "dsm",
			"object", o.Key.Name, "home", n, "err", why)
		o.lose(ErrLost)
	case o.home != nil:
		o.expel(n)
	}
}

// InUse reports whether an object is shared with another node.
func (s *Service) InUse() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for o := range s.all {
		if o.party != nil {
			return true
		}
	}
	return false
}
