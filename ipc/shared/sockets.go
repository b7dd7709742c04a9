package shared

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/internal/whole"
	"ssi/ipc/relay"
)

const (
	// No event reports that a socket listens or is closed. A node therefore scans every idleTime, and every busyTime
	// while it has or expects offers, unless that would take more than one part in share of a processor.
	idleTime, busyTime, share = time.Second, 50 * time.Millisecond, 100
	keptFile                  = keeper.RunDir + "/sockets.kept"
)

// Sockets is this node's part in the shared ones.
type Sockets struct {
	host    *iod.Host
	links   *relay.Relay
	inView  func(func() error) error
	network uint64 // see usock.Namespace
	poked   chan struct{}
	wg      sync.WaitGroup

	// Of the rounds alone.
	opened time.Time // tops
	saved  []byte    // kept
	rivals map[string]time.Time
	owners map[uint32]*Listener // see ownerSearch.found

	placing   sync.Mutex
	proxies   map[string]*proxy
	binding   map[string]int // how many calls of bind(2) are under way
	displaced map[string]time.Time
	inherited inherited

	mu           sync.Mutex
	changed      chan struct{} // closed by update
	begun, ended int           // rounds
	rules        rules
	kept         *Kept
	tops         tops
	offers       map[string]*Offer
	published    *Offers // nil before the first round
	peers        map[id.Node]*peer
	list         []api.SharedSocket
	wrong        string
}

// New makes the part of the role. inView calls a function on a thread that has the mounts of users.
func New(h *iod.Host, links *relay.Relay, inView func(func() error) error) (iod.Part, error) {
	s := &Sockets{host: h, links: links, inView: inView, poked: make(chan struct{}, 1), changed: make(chan struct{}),
		rivals: map[string]time.Time{}, proxies: map[string]*proxy{}, binding: map[string]int{},
		displaced: map[string]time.Time{}, kept: new(Kept), peers: map[id.Node]*peer{},
		owners: map[uint32]*Listener{}}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		s.network, err = usock.Namespace(fd)
		_ = unix.Close(fd)
	}
	if err != nil {
		return iod.Part{}, fmt.Errorf("shared sockets: %w", err)
	}
	s.saved, _ = os.ReadFile(keptFile) // the first life has none
	if proto.Unmarshal(s.saved, s.kept) != nil || s.kept.Listeners == nil {
		s.kept.Listeners = map[uint32]*Listener{}
	}
	s.rules = decodeRules(s.kept.Rules)
	s.inherited.datagrams = map[string]*relay.Link{}
	links.Handle(kind, s.connect)
	links.HandleRestore(kind, s.restoreLink)
	links.HandleSetups(kind, func(client *relay.Setup) { s.inherited.clients = append(s.inherited.clients, client) })
	relay.HandleRecords(links, kind, s.restoreProxy)
	h.Calls.Handle(nrBind, s.bind)
	h.Transport.Handle(methodExchange, ics.Unary(s.exchange))
	h.API.Handle(methodHere, api.Limited(true, api.Answers(s.here)))
	h.API.Handle(api.MethodSocketCheck, api.Limited(true, api.Answers(s.checkRebind)))
	h.API.Handle(api.MethodSocketRebind, api.Limited(true, api.Answers(s.rebind)))
	h.API.Handle(api.MethodSocketUnlink, api.Limited(true, api.Answers(s.unlink)))
	return iod.Part{Name: "shared sockets", Run: s.run, Status: s.status}, nil
}

func (s *Sockets) run(ctx context.Context) error {
	s.resume(ctx)
	s.wg.Go(func() { s.followRules(ctx) })
	s.wg.Go(func() { s.followMembers(ctx) })
	for timer := time.NewTimer(0); ctx.Err() == nil; {
		select {
		case <-s.poked:
		case <-timer.C:
		case <-ctx.Done():
			continue
		}
		began, pause := time.Now(), idleTime
		if s.round(ctx) {
			pause = min(max(busyTime, share*time.Since(began)), idleTime)
		}
		timer.Reset(pause)
	}
	s.placing.Lock()
	for name, p := range s.proxies {
		if !p.record.Persistent() {
			s.remove(name)
		} else if p.listener != nil {
			_ = p.listener.Close() // the next daemon takes over
		}
	}
	s.placing.Unlock()
	s.wg.Wait()
	return nil
}

// poke has a round begin.
func (s *Sockets) poke() {
	select {
	case s.poked <- struct{}{}:
	default:
	}
}

// update makes a change for which somebody may wait.
func (s *Sockets) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	close(s.changed)
	s.changed = make(chan struct{})
}

// await waits until a condition holds, which is asked under s.mu. It is false if ctx ends first.
func (s *Sockets) await(ctx context.Context, holds func() bool) bool {
	for ctx.Err() == nil {
		s.mu.Lock()
		ok, changed := holds(), s.changed
		if s.mu.Unlock(); ok {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return false
}

// afterRound waits for a whole round.
func (s *Sockets) afterRound(ctx context.Context) bool {
	s.mu.Lock()
	next := s.begun + 1
	s.mu.Unlock()
	s.poke()
	return s.await(ctx, func() bool { return s.ended >= next })
}

// round looks at this node's sockets, offers them, and places the proxies. It reports whether offers exist or
// are expected.
func (s *Sockets) round(ctx context.Context) bool {
	s.mu.Lock()
	s.begun++
	rs, t, listeners := s.rules, s.tops, maps.Clone(s.kept.Listeners)
	s.mu.Unlock()
	if len(t) == 0 || time.Since(s.opened) > viewTime {
		defer t.close()
		t, s.opened = openTops(s.inView), time.Now()
	}
	proxies := map[uint32]bool{}
	s.placing.Lock()
	for _, p := range s.proxies {
		proxies[p.inode] = true
	}
	s.placing.Unlock()
	began := sys.Monotonic()
	owners := &ownerSearch{found: s.owners, borrowing: &s.placing}
	v, err := look(rs, t, listeners, proxies, owners.listener)
	maps.DeleteFunc(s.owners, func(inode uint32, _ *Listener) bool { return !v.inodes[inode] })
	var others map[string][]far
	heard := map[id.Node]bool{}
	s.update(func() {
		for n, p := range s.peers {
			heard[n] = p.offers != nil || p.absent
		}
		others, s.tops, s.wrong = s.farOffers(), t, ""
		switch {
		case err != nil:
			s.wrong = err.Error()
			return
		case !s.kept.Ruled || !slices.Equal(rs, s.rules): // root may have said no; another round follows
			return
		case v.omitted > 0:
			s.wrong = fmt.Sprintf("%d sockets are not shared: the limit is %d per node and %d per user",
				v.omitted, maxOffers, maxUserOffers)
		}
		maps.DeleteFunc(s.kept.Listeners, func(inode uint32, l *Listener) bool {
			return !v.inodes[inode] && began-l.Since > int64(bindTime)
		})
		s.markRivals(v.offers, others)
		s.offer(v.offers)
	})
	s.save()
	troubles := s.place(ctx, t, v, others, heard)
	list := s.describe(v, others, troubles)
	s.update(func() {
		s.offer(s.offers) // also none are news at first
		s.ended, s.list = s.begun, list
	})
	return len(v.offers) > 0 || v.expected || rs.asked(isPort)
}

// offer takes this node's offers. s.mu is held.
func (s *Sockets) offer(offers map[string]*Offer) {
	next := &Offers{Version: s.published.GetVersion(), Offers: sorted(offers)}
	if s.offers = offers; s.published == nil || !proto.Equal(next, s.published) {
		next.Version = sys.Monotonic()
		s.published = next
	}
}

// save writes what the next life of the role must know.
func (s *Sockets) save() {
	s.mu.Lock()
	text, err := proto.MarshalOptions{Deterministic: true}.Marshal(s.kept)
	s.mu.Unlock()
	if err == nil && !bytes.Equal(text, s.saved) {
		s.saved, err = text, whole.Write(keptFile, 0o600, text)
	}
	if err != nil {
		s.host.Log.Warn("cannot save the list of shared sockets for a restart of iod", "op", "sockets", "err", err)
	}
}

// describe is the shared sockets as `ssi socket ls` shows them.
func (s *Sockets) describe(v survey, others map[string][]far, troubles map[string]error) []api.SharedSocket {
	s.placing.Lock()
	defer s.placing.Unlock()
	list := []api.SharedSocket{}
	add := func(f far, here string) {
		list = append(list, api.SharedSocket{Name: string(f.Name), Node: f.node, UID: f.Owner.GetUser(),
			PID: f.Pid, Here: here, Type: map[int32]string{unix.SOCK_STREAM: "stream", unix.SOCK_DGRAM: "dgram",
				unix.SOCK_SEQPACKET: "seqpacket"}[f.Type]})
	}
	for _, o := range v.offers {
		add(far{o, s.host.Self}, api.SocketOwn)
	}
	for name, offers := range others {
		for _, f := range offers {
			switch p := s.proxies[name]; {
			case p != nil && p.node == f.node:
				add(f, api.SocketProxy)
			case f.Several || len(offers) > 1:
				add(f, "several nodes have a socket with this name")
			default:
				add(f, cmp.Or(troubles[name], errTaken).Error())
			}
		}
	}
	slices.SortFunc(list, func(a, b api.SharedSocket) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Node, b.Node))
	})
	return list
}

func (s *Sockets) here(ctx context.Context, _ struct{}) ([]api.SharedSocket, error) {
	if !s.afterRound(ctx) {
		return nil, context.Cause(ctx)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.list, nil
}

func (s *Sockets) status() (info api.PartInfo) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if info.Wrong = s.wrong; s.wrong != "" {
		info.Todo = "see `ssi socket ls`"
	}
	return info
}
