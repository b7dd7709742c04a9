package names

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/id"
	"ssi/internal/sys"
)

// These suffixes of a table's method name its methods for a Request and for a Listing.
const indexSuffix, listSuffix = ".Index", ".List"

// network is what a table needs of iod.Host and its transport.
type network interface {
	View(context.Context) (iod.View, error)
	Current() (id.Epoch, id.Incarnation)
	Leased() bool
	Abandoned(context.Context) bool
	Try(ctx context.Context, n id.Node, try func(context.Context) error) error
	Send(ctx context.Context, n id.Node, method string, req, reply proto.Message) error
	Handle(method string, h ics.Handler)
	Caller(context.Context) ics.Remote
}

// hostNetwork is the network of iod.
type hostNetwork struct {
	*iod.Host
	lease atomic.Int64 // the end of the membership lease, a sys.Boottime
}

func (h *hostNetwork) Leased() bool {
	return sys.Boottime() < time.Duration(h.lease.Load()) && h.Serves()
}

func (h *hostNetwork) Send(ctx context.Context, n id.Node, method string, req, reply proto.Message) error {
	return h.Transport.Call(ctx, n, method, req, reply)
}

func (h *hostNetwork) Handle(method string, handler ics.Handler) { h.Transport.Handle(method, handler) }

func (*hostNetwork) Caller(ctx context.Context) ics.Remote { return ics.Caller(ctx) }

// New returns a table whose lookups query every node. local is Source.Local.
func New(h *iod.Host, kind string, local func(name string) (value []byte, ok bool)) *Table {
	return newTable(h.Self, &hostNetwork{Host: h}, kind, Source{Local: local}, nil)
}

// Service runs the tables that use an index.
type Service struct {
	net   hostNetwork
	loops []func(context.Context)
}

// NewService returns a service without tables.
func NewService(h *iod.Host) *Service { return &Service{net: hostNetwork{Host: h}} }

// Table adds a table. It must be called before Run.
func (s *Service) Table(kind string, source Source) *Table {
	var w *watcher
	if source.Dir != "" {
		var err error
		if w, err = newWatcher(source.Dir); err != nil {
			s.net.Log.Warn("all lookups of IPC names will query this node", "op", "names", "kind", kind, "err", err)
			source.List = func() ([]string, error) { return nil, err }
		} else {
			source.List = w.list
		}
	}
	t := newTable(s.net.Self, &s.net, kind, source, newRecord(stamp(sys.Monotonic())))
	if s.loops = append(s.loops, t.maintain); w != nil {
		s.loops = append(s.loops, func(ctx context.Context) { w.run(ctx, t) })
	}
	return t
}

// Leased reports whether this node is sure, by its own clock, that it has not been declared dead.
func (s *Service) Leased() bool { return s.net.Leased() }

// Run serves until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	for _, loop := range s.loops {
		wg.Go(func() { loop(ctx) })
	}
	s.net.FollowLease(ctx, func(until time.Duration) { s.net.lease.Store(int64(until)) })
	wg.Wait()
	return nil
}
