package adoption

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"ssi/cluster"
	"ssi/cluster/ics"
	"ssi/cluster/member"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/internal/poll"
)

const (
	methodReport  = "ssi.adoption.Report"  // the home node → Report
	methodChanged = "ssi.adoption.Changed" // nothing → nothing
	methodClaim   = "ssi.adoption.Claim"   // IDs → ClaimResult
	methodRefresh = "ssi.adoption.Refresh" // like methodChanged, but returns when the home node has asked

	// refreshTime is how long the ID of an exited thread or an empty group may stay reserved.
	refreshTime = 30 * time.Second
	// callTimeout limits a call to another node or to rexecd. It is then repeated.
	callTimeout = 5 * time.Second
	// readyTimeout is how long a booting node waits for members that do not answer.
	readyTimeout = 2 * time.Second
)

// Config configures a Service.
type Config struct {
	Cluster *cluster.Cluster // not yet running
	Log     *slog.Logger
	// Rexecd sends a request to this node's rexecd. It leaves reply unchanged if that is of an earlier release.
	Rexecd func(ctx context.Context, r Request, reply any) error
	// Reserved is called once, when the IDs that were in use at this daemon's start are held.
	Reserved func()
}

// Service is the node daemon's part of adoption, as both home node and host.
type Service struct {
	c        Config
	stale    chan struct{} // this node must ask again; capacity 1
	pending  chan struct{} // unnotified has grown; capacity 1
	reserved chan struct{} // closed after Config.Reserved

	mu         sync.Mutex
	unnotified map[id.Node]bool
	nextRound  chan struct{} // closed after the next call of ask
	suspects   []id.PID      // the last Result.Conflicts
	conflicts  []id.PID      // those that the one before had too
}

// New returns a Service, and registers its methods with the transport.
func New(c Config) *Service {
	s := &Service{c: c, stale: make(chan struct{}, 1), pending: make(chan struct{}, 1),
		reserved: make(chan struct{}), unnotified: map[id.Node]bool{}, nextRound: make(chan struct{})}
	t := c.Cluster.Transport()
	t.Handle(methodReport, ics.JSON(func(ctx context.Context, home id.Node) (r Report, err error) {
		err = c.Rexecd(ctx, Request{Home: home}, &r)
		return r, err
	}))
	t.Handle(methodClaim, ics.JSON(s.serveClaim))
	t.Handle(methodRefresh, ics.JSON(s.serveRefresh))
	t.Handle(methodChanged, ics.JSON(func(context.Context, struct{}) (struct{}, error) {
		poll.Wake(s.stale)
		return struct{}{}, nil
	}))
	return s
}

// Changed makes a home node ask the hosts again. It does not block.
func (s *Service) Changed(home id.Node) {
	if home == s.c.Cluster.Self() {
		poll.Wake(s.stale)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unnotified[home] = true
	poll.Wake(s.pending)
}

// AwaitReserved waits a limited time until this node holds the IDs that other nodes use.
func (s *Service) AwaitReserved(ctx context.Context) {
	select {
	case <-s.reserved:
	case <-time.After(readyTimeout):
	case <-ctx.Done():
	}
}

// Status reports the PIDs that are in use twice.
func (s *Service) Status() (p api.PartInfo) {
	const maxShown = 10
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.conflicts) > 0 {
		p.Wrong = fmt.Sprintf("PIDs %v are in use here and by adopted processes on other nodes",
			s.conflicts[:min(len(s.conflicts), maxShown)])
		p.Todo = "end one process of each pair; `ssi ps` lists both"
	}
	return p
}

// Run serves until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	_, _ = s.c.Cluster.Current().Wait(ctx, func(is bool) bool { return is }) // the loops below check ctx
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.notifyHomes(ctx) })
	reserved := sync.OnceFunc(func() {
		s.c.Reserved()
		close(s.reserved)
	})
	var earlier map[id.Node]*Report
	for ctx.Err() == nil {
		var held int
		var membership <-chan struct{}
		for range retry.Until(ctx, time.Millisecond, time.Second) {
			_, _ = s.c.Cluster.Serving().Wait(ctx, func(v cluster.Serving) bool { return v.OK }) // ask checks
			var view *member.View
			view, membership = s.c.Cluster.Members().Get()
			ended := s.beginRound()
			r := s.ask(ctx, view, earlier)
			close(ended)
			if earlier, held = r.reports, r.Held; r.answered {
				reserved()
			}
			if r.answered && len(r.Conflicts) == 0 && (r.complete || held == 0) {
				break
			}
		}
		s.awaitChange(ctx, held > 0, membership)
	}
	return nil
}

// awaitChange waits for a reason to ask again. A node that holds no IDs has nothing to release.
func (s *Service) awaitChange(ctx context.Context, holds bool, membership <-chan struct{}) {
	var refresh <-chan time.Time
	if holds {
		refresh = time.After(refreshTime)
	} else {
		membership = nil
	}
	select {
	case <-s.stale:
	case <-membership:
	case <-refresh:
	case <-ctx.Done():
	}
}

// round is the outcome of asking all hosts once.
type round struct {
	Result
	reports  map[id.Node]*Report
	answered bool // by all hosts and by rexecd
	complete bool // see Holds
}

// ask queries the hosts and updates rexecd.
func (s *Service) ask(ctx context.Context, view *member.View, earlier map[id.Node]*Report) (r round) {
	c, began := s.c.Cluster, sys.Boottime()
	if !c.Serving().Load().OK { // the view may lack hosts
		return r
	}
	var hosts []id.Node
	for _, n := range view.Nodes {
		// A node that rejoins with adopted processes notifies their homes.
		if n.Node != c.Self() && n.State.Alive() && n.State != member.ComingUp && !n.Info.Witness {
			hosts = append(hosts, n.Node)
		}
	}
	r.reports = callAll[Report](ctx, c, hosts, methodReport, c.Self())
	holds := merge(hosts, r.reports, earlier)
	holds.Began, r.complete = began, holds.Complete
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := s.c.Rexecd(ctx, Request{Home: c.Self(), Holds: &holds}, &r.Result); err != nil {
		s.c.Log.Debug("cannot update the IDs of adopted processes", "op", "adoption", "err", err)
		return r
	}
	r.answered = len(r.reports) == len(hosts)
	s.mu.Lock()
	defer s.mu.Unlock()
	// A process that has returned since its host answered is no conflict.
	s.conflicts = slices.DeleteFunc(slices.Clone(r.Conflicts), func(pid id.PID) bool {
		return !slices.Contains(s.suspects, pid)
	})
	s.suspects = r.Conflicts
	return r
}

// callAll returns the replies of the nodes that answer. A node of an earlier release counts as an empty reply.
func callAll[R any](ctx context.Context, c *cluster.Cluster, nodes []id.Node, method string,
	params any) map[id.Node]*R {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var wg sync.WaitGroup
	var mu sync.Mutex
	replies := map[id.Node]*R{}
	for _, n := range nodes {
		wg.Go(func() {
			reply, err := ics.CallJSON[R](ctx, c.Transport(), n, method, params)
			if err == nil || errno.Is(err, errno.NotFound) {
				mu.Lock()
				defer mu.Unlock()
				replies[n] = &reply
			}
		})
	}
	wg.Wait()
	return replies
}

// notifyHomes delivers the calls of Changed until ctx ends. A home node that is down asks when it starts.
func (s *Service) notifyHomes(ctx context.Context) {
	c := s.c.Cluster
	for {
		select {
		case <-s.pending:
		case <-ctx.Done():
			return
		}
		for range retry.Until(ctx, 10*time.Millisecond, time.Second) {
			view := c.Members().Load()
			if view.Get(c.Self()).State == member.ComingUp || !c.Serving().Load().OK { // they would not ask this node
				continue
			}
			s.mu.Lock()
			homes := slices.DeleteFunc(slices.Collect(maps.Keys(s.unnotified)),
				func(n id.Node) bool { return !view.Get(n).State.Alive() })
			clear(s.unnotified)
			s.mu.Unlock()
			notified := callAll[struct{}](ctx, c, homes, methodChanged, struct{}{})
			if len(notified) == len(homes) {
				break
			}
			s.mu.Lock()
			for _, n := range homes {
				if notified[n] == nil {
					s.unnotified[n] = true
				}
			}
			s.mu.Unlock()
		}
	}
}
