package iod

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"ssi/cluster/endpoint"
	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/gate"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/lazy"
	"ssi/internal/retry"
)

const (
	callPing = "ssi.iod.Role/Ping"
	// fencedTime is how long a node that has lost the cluster keeps calling other nodes; see WithCaller.
	fencedTime = 10 * time.Second
	// tryTime is how long a try of Call has, and againTime how long it is tried at most.
	tryTime, againTime = 10 * time.Second, time.Minute
	// absentTime is how long it is believed that a node has no role.
	absentTime = 5 * time.Second
)

// ErrGone is why the Life of a node has ended; ErrAbsent says that a node has no role iod.
var (
	ErrGone   = errors.New("it has left the cluster")
	ErrAbsent = errors.New("the node cannot share IPC or devices until it restarts with this version of ssi")
)

// Host is what the parts of the role have. They set their handlers when they are made.
type Host struct {
	Self id.Node
	Log  *slog.Logger
	Keep *keeper.Client
	// Transport reaches the role on other nodes, and on this one. A call or stream fails when either role is killed,
	// and does not notice when a node daemon is.
	Transport *ics.Transport
	Calls     *gate.Desk
	// API is keeper.IODSocket, to which all users may connect.
	API *api.Server
	// Sections delay the exit for an upgrade. HandedOver says that the previous daemon has exited in that way, so a
	// request that it has left unanswered has not entered its section.
	Sections   Sections
	HandedOver bool

	slots    slotTable
	endpoint *endpoint.Endpoint
	runsOn   func(context.Context, id.Node) (bool, error) // asks the daemon

	mu      sync.Mutex
	plan    endpoint.Plan
	fenced  time.Time     // since when; zero: it serves
	resumed time.Time     // when it was last unfenced
	joining bool          // the other members are not known yet
	changed chan struct{} // closed by the next plan
	lives   map[id.Node]*life
}

// life is that of a member.
type life struct {
	id     id.Incarnation
	ctx    context.Context
	end    context.CancelCauseFunc
	runs   bool         // it is known to have the role
	absent time.Time    // when it was known not to
	slots  []slotHeader // idle; see Once
}

// NewPeerHost returns a Host with which another daemon calls its own kind on other nodes, through its endpoint. It has
// no Calls and no API. The caller passes each plan to Follow.
func NewPeerHost(self id.Node, e *endpoint.Endpoint, keep *keeper.Client, log *slog.Logger) *Host {
	return &Host{Self: self, Log: log, Keep: keep, Transport: e.Transport, endpoint: e, changed: make(chan struct{}),
		joining: true, lives: map[id.Node]*life{self: newLife(0)},
		runsOn: func(context.Context, id.Node) (bool, error) { return true, nil }}
}

// Follow takes a new plan, and applies it to the endpoint.
func (h *Host) Follow(p endpoint.Plan) {
	h.mu.Lock()
	defer h.mu.Unlock()
	anew := h.plan.Life != 0 && h.plan.Life != p.Life // for the others this node was dead
	if !p.Serving.OK {
		p.Epoch, p.Peers, p.Revoked = h.plan.Epoch, h.plan.Peers, h.plan.Revoked
		if h.fenced.IsZero() {
			h.fenced = time.Now()
		}
	} else if !h.fenced.IsZero() {
		h.fenced, h.resumed = time.Time{}, time.Now()
	}
	h.joining = !p.Serving.OK && (h.joining || anew)
	for n, l := range h.lives {
		if now := p.Peers[n]; n != h.Self && (anew || !now.Member || now.Incarnation != l.id) {
			l.end(ErrGone)
			delete(h.lives, n)
		}
	}
	if h.endpoint.Apply(p); p.Serving.OK {
		for n, peer := range p.Peers {
			if peer.Member && h.lives[n] == nil {
				h.lives[n] = newLife(peer.Incarnation)
			}
		}
	}
	h.plan = p
	close(h.changed)
	h.changed = make(chan struct{})
}

func newLife(of id.Incarnation) *life {
	l := &life{id: of}
	l.ctx, l.end = context.WithCancelCause(context.Background())
	return l
}

// Members is the nodes that are alive, in order and with this one, and a channel that is closed when that may have
// changed.
func (h *Host) Members() ([]id.Node, <-chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Sorted(maps.Keys(h.lives)), h.changed
}

// Others is the Members without this node.
func (h *Host) Others() []id.Node {
	all, _ := h.Members()
	return slices.DeleteFunc(all, func(n id.Node) bool { return n == h.Self })
}

// Life ends when a node is declared dead, or this one was and has joined again: all that the two had with each other
// is void then. It has ended if the node is no member. That of this node does not end.
func (h *Host) Life(n id.Node) context.Context {
	h.mu.Lock()
	defer h.mu.Unlock()
	l := h.lives[n]
	if l == nil {
		l = newLife(0)
		l.end(ErrGone)
	}
	return l.ctx
}

// Call is Transport.Call for a request that may be made twice: it is tried again while the node is a member and its
// role does not answer, for againTime at most. A try has tryTime. The error is ErrGone or ErrAbsent if it is so.
func (h *Host) Call(ctx context.Context, n id.Node, method string, req, reply proto.Message) error {
	return h.Try(ctx, n, func(ctx context.Context) error { return h.Transport.Call(ctx, n, method, req, reply) })
}

// Open is Transport.OpenPooled, tried as by Call.
func (h *Host) Open(ctx context.Context, n id.Node, name string, header []byte) (s ics.Stream, err error) {
	err = h.Try(ctx, n, func(ctx context.Context) (err error) {
		s, err = h.Transport.OpenPooled(ctx, n, name, header)
		return err
	})
	return s, err
}

// Try is Call for any use of the Transport.
func (h *Host) Try(ctx context.Context, n id.Node, try func(context.Context) error) error {
	return h.tryDuring(ctx, h.Life(n), n, try)
}

// tryDuring is like Try for a given Life of node n.
func (h *Host) tryDuring(ctx, life context.Context, n id.Node, try func(context.Context) error) (err error) {
	outages, waits := OutageWatch{h, life, time.Now()}, callerOf(ctx)
	for range retry.Until(ctx, time.Millisecond, 200*time.Millisecond) {
		switch {
		case life.Err() != nil:
			return errno.New(errno.Unavailable, "", n, "%w", ErrGone)
		case !h.runs(ctx, n):
			return errno.New(errno.NotFound, "", n, "%w", ErrAbsent)
		}
		limited, cancel := lazy.WithTimeout(ctx, tryTime)
		err = try(limited)
		cancel()
		switch errno.KindOf(err) {
		case errno.Unavailable, errno.Stale, errno.Fenced, errno.Timeout, errno.Unknown:
		default:
			return err
		}
		overdue := h.CutOff() || time.Since(outages.since) > againTime
		if overdue && (waits == nil || !outages.Survived(ctx, waits)) && life.Err() == nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// Serves reports whether this node is known to be in the cluster, and not fenced.
func (h *Host) Serves() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.plan.Serving.OK
}

// CutOff reports whether this node has been without the cluster for long.
func (h *Host) CutOff() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !h.fenced.IsZero() && time.Since(h.fenced) > fencedTime
}

// runs reports whether a node has the role, or may have it.
func (h *Host) runs(ctx context.Context, n id.Node) bool {
	h.mu.Lock()
	l := h.lives[n]
	known, absent := l == nil || l.runs, l != nil && time.Since(l.absent) < absentTime
	h.mu.Unlock()
	if known || absent {
		return known
	}
	runs, err := h.runsOn(ctx, n)
	if err != nil {
		return true
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if l.runs = runs; !runs {
		l.absent = time.Now()
	}
	return runs
}

// All calls ask for all other nodes in parallel, and returns the answers by node. A node that dies meanwhile, or runs
// no iod, is omitted. Any other missing answer is an error, even if this node is the one that is cut off.
func All[T any](h *Host, ask func(id.Node) (T, error)) (map[id.Node]T, error) {
	return askEach(h, h.Others, ask)
}
