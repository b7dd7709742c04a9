package bound

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/rate"
	"ssi/internal/retry"
	"ssi/internal/special"
	"ssi/internal/sys"
	"ssi/ipc/names"
	"ssi/ipc/relay"
)

const (
	kind       = "path"
	maxProxies = 1536
	maxHomes   = 8 // how often a caller looks for a socket that keeps following its process
)

// sockets is those of other nodes that are in use here.
type sockets struct {
	host  *iod.Host
	relay *relay.Relay
	homes *names.Table
	ctx   context.Context // ends with run
	stop  context.CancelFunc
	wg    sync.WaitGroup

	attempts  attempts
	inherited inherited
	resuming  sync.Once

	mu      sync.Mutex
	proxies map[special.File]*proxy
	shares  rate.Shares // charges each proxy to its first user
}

// New makes the part of the role.
func New(h *iod.Host, r *relay.Relay) iod.Part {
	s := &sockets{host: h, relay: r, homes: names.New(h, kind, boundHere), proxies: map[special.File]*proxy{}}
	s.attempts.byFile, s.attempts.adoptions = map[special.File][]*attempt{}, map[special.File]int{}
	s.ctx, s.stop = context.WithCancel(context.Background())
	r.Handle(kind, connectHere)
	r.HandleRestore(kind, s.restore)
	r.HandleSetups(kind, s.restoreSetup)
	relay.HandleRecords(r, kind, s.restoreListener)
	h.API.Handle(special.MethodConnect, special.Serve(s.prepare))
	h.API.Handle(special.MethodAdopt, api.Limited(true, api.Answers(s.adopt)))
	return iod.Part{Name: "sockets with a path", Run: s.run}
}

func (s *sockets) run(ctx context.Context) error {
	s.resuming.Do(s.resume)
	for retry.Pause(ctx, idleTime) == nil {
		s.attempts.expire(s.accept)
	}
	s.mu.Lock()
	s.stop() // under the lock, so that no proxy is added after it
	s.mu.Unlock()
	s.wg.Wait()
	return nil
}

// accept joins the connections that wait at the proxy of a file.
func (s *sockets) accept(file special.File) {
	if p := s.proxyOf(file); p != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.accept()
	}
}

func boundHere(file string) (_ []byte, ok bool) {
	fd, err := special.File(file).Locate()
	return nil, err == nil && unix.Close(fd) == nil
}

// connectHere is the relay.Dialer of the home.
func connectHere(_ context.Context, c relay.Call) (relay.End, error) {
	file, err := special.File(c.Address).Locate()
	if err != nil {
		return relay.End{}, unix.ECONNREFUSED
	}
	defer func() { _ = unix.Close(file) }()
	fd, err := relay.Connect(c, relay.PathOf(file))
	return relay.End{FD: fd}, err
}

// prepare makes ready what the kernel is about to look for.
func (s *sockets) prepare(ctx context.Context, u special.Use) error {
	s.resuming.Do(s.resume)
	ctx = iod.ThroughOutages(ctx)
	c, err := callerOf(u)
	if err != nil {
		return err
	}
	var home id.Node
	if p := s.proxyOf(u.File); p != nil {
		if p.serves(c) {
			return nil
		}
		home = id.Node(p.home.Load())
	}
	call := relay.Call{Kind: kind, Address: []byte(u.File), Name: u.Name, Type: c.kind, Who: c.who}
	if c.kind == unix.SOCK_DGRAM {
		return s.prepareDatagrams(ctx, home, call)
	}
	a, err := s.begin(ctx, call, thread{u.TID, u.Call, u.Arg, c.cookie}, c.refused)
	if err != nil {
		return err
	}
	if s.proxyOf(u.File) == nil { // an adoption may have closed it
		home = 0
	}
	switch home = cmp.Or(a.setup.Node, home); {
	case a.link != nil:
	case !c.unknown && !c.refused:
		a.link, home, err = s.dial(ctx, home, call, a.setup.Dial)
	case home == 0:
		home, err = s.find(ctx, call)
	}
	proxied := false
	if err == nil && home != 0 { // without a home the kernel refuses, or finds a socket of this node
		proxied, err = s.place(home, call, a.link, u.TID)
	}
	if s.ctx.Err() != nil {
		return special.ErrBlocks // for the next daemon
	} else if proxied || err != nil && ctx.Err() != nil { // in the second case, cfs asks again
		s.attempts.pause(a)
		return err
	}
	s.attempts.abandon(u.File, func(b *attempt) bool { return b == a })
	if errors.Is(err, unix.EAGAIN) && c.blocks && (c.patience == 0 || time.Duration(u.Waited) < c.patience) {
		return special.ErrBlocks
	}
	return err
}

// begin waits until attempts.begin succeeds.
func (s *sockets) begin(ctx context.Context, call relay.Call, t thread, refused bool) (*attempt, error) {
	for range retry.Until(ctx, 100*time.Microsecond, 10*time.Millisecond) {
		if a := s.attempts.begin(s.relay, call, t, refused); a != nil {
			return a, nil
		}
	}
	return nil, context.Cause(ctx)
}

// prepareDatagrams makes the proxy of a datagram socket.
func (s *sockets) prepareDatagrams(ctx context.Context, home id.Node, call relay.Call) error {
	link, home, err := s.dial(ctx, home, call, func(ctx context.Context, n id.Node) (*relay.Link, error) {
		return s.relay.Dial(ctx, n, call)
	})
	if link == nil {
		return err
	}
	used, err := s.place(home, call, link, 0)
	if !used {
		link.Close()
	}
	return err
}

func (s *sockets) proxyOf(file special.File) *proxy {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.proxies[file]
}

// find is the home of a socket; 0 if it has none, or that is this node. Of a socket that follows its process just
// then, one question may miss both homes.
func (s *sockets) find(ctx context.Context, call relay.Call) (id.Node, error) {
	found, err := s.homes.Find(ctx, string(call.Address))
	if err == nil && found.Node == 0 {
		found, err = s.homes.Find(ctx, string(call.Address))
	}
	if err != nil {
		return 0, fmt.Errorf("%w: %w", unix.ECONNREFUSED, err)
	} else if found.Node == s.host.Self {
		return 0, nil
	}
	return found.Node, nil
}

// dial connects at the home, which is last known to be a node, or 0. It returns the one that it has found; with 0
// there is no link.
func (s *sockets) dial(ctx context.Context, home id.Node, call relay.Call,
	dial func(context.Context, id.Node) (*relay.Link, error)) (link *relay.Link, _ id.Node, err error) {
	for range maxHomes {
		if home != 0 {
			if link, err = dial(ctx, home); !errors.Is(err, unix.ECONNREFUSED) || ctx.Err() != nil {
				break
			}
		}
		next, failed := s.find(ctx, call)
		if next == 0 {
			return nil, 0, cmp.Or(failed, s.unlessHere(call, err))
		} else if next == home {
			break
		}
		home = next
	}
	return link, home, err
}

// unlessHere is err, or nil if this node has become the home.
func (s *sockets) unlessHere(call relay.Call, err error) error {
	if _, here := boundHere(string(call.Address)); here {
		return nil
	}
	return err
}

// place provides a proxy for a link, which is nil if the connection is to be made later. See proxy.expect.
func (s *sockets) place(home id.Node, call relay.Call, link *relay.Link, tid int) (used bool, err error) {
	for err = errClosed; errors.Is(err, errClosed); {
		var p *proxy
		if p, err = s.proxyFor(call); err == nil {
			p.home.Store(uint32(home))
			used, err = p.expect(link, tid)
		}
	}
	return used, err
}

func (s *sockets) proxyFor(call relay.Call) (*proxy, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	file := special.File(call.Address)
	switch p := s.proxies[file]; {
	case s.ctx.Err() != nil:
		return nil, s.ctx.Err()
	case p != nil && p.call.Type != call.Type:
		return nil, unix.EPROTOTYPE
	case p != nil:
		return p, nil
	case !s.shares.Allows(call.Who.UID, maxProxies):
		return nil, unix.ENOBUFS
	}
	s.proxies[file] = &proxy{sockets: s, call: call}
	s.shares.Add(call.Who.UID)
	s.wg.Add(1) // until proxy.close
	return s.proxies[file], nil
}

// caller is who connects or sends, and by what socket.
type caller struct {
	who      sys.Identity
	kind     int
	cookie   uint64
	unknown  bool // is the socket; it is taken for a stream
	refused  bool // by its kernel, for it is connected or listens: the server must not hear of it
	blocks   bool
	patience time.Duration // SO_SNDTIMEO
}

func callerOf(u special.Use) (c caller, err error) {
	if c.who, err = proc.IdentityOf(u.TID); err != nil {
		return c, err
	}
	fd, err := sys.CopyFile(u.TID, u.Arg)
	if c.kind, c.unknown = unix.SOCK_STREAM, err != nil; c.unknown {
		return c, nil
	}
	defer func() { _ = unix.Close(fd) }()
	if c.kind, err = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE); err != nil {
		return c, err
	}
	c.cookie = relay.Cookie(fd)
	_, unconnected := unix.Getpeername(fd)
	listens, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ACCEPTCONN) // it is a socket
	c.refused = c.kind != unix.SOCK_DGRAM && (unconnected == nil || listens != 0)
	flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0) // it is open
	if limit, err := unix.GetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO); err == nil {
		c.blocks, c.patience = flags&unix.O_NONBLOCK == 0, time.Duration(limit.Nano())
	}
	return c, nil
}
