package postcopy

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
)

// Config is what a Service works with.
type Config struct {
	// OutageWithin reports whether this node was out of contact with the cluster during the given period. Transfers
	// do not time out in an outage, or soon after it. It may be nil.
	OutageWithin func(time.Duration) bool

	// Dial connects with Serve of another node.
	Dial func(ctx context.Context, origin id.Node) (net.Conn, error)
	Log  *slog.Logger
}

// Service is the loans and the pulls of a node.
type Service struct {
	c       Config
	shelf   *keeper.Shelf // spacesShelf
	records *keeper.Shelf // pullsShelf
	serves  func() error  // sys.ServesFaults
	ctx     context.Context
	cancel  context.CancelFunc
	tasks   sync.WaitGroup
	buffers sync.Pool // of *buffer
	holders spares[*sys.Holder]
	kits    spares[*pullKit]

	mu    sync.Mutex
	loans map[Token]*Loan
	pulls map[*Pull]bool
}

// New makes one, which must be closed. It cannot lend or pull before Recover.
func New(c Config) *Service {
	s := &Service{c: c, serves: sync.OnceValue(sys.ServesFaults), loans: map[Token]*Loan{}, pulls: map[*Pull]bool{}}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.buffers.New = func() any { return new(buffer) }
	s.holders.create, s.kits.create = startHolder, newPullKit
	return s
}

// Close gives up the pulls, and waits for them.
func (s *Service) Close() {
	s.cancel()
	s.tasks.Wait()
}

// NodeDown gives up what has to do with a node that has left the cluster.
func (s *Service) NodeDown(node id.Node) {
	why := fmt.Errorf("node %d has left the cluster", node)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.loans {
		if l.to == node {
			l.end(why)
		}
	}
	for p := range s.pulls {
		if p.From == node {
			p.end(why)
		}
	}
}

// CanPull reports whether it can: not in a user namespace.
func (s *Service) CanPull() bool { return s.shelf != nil && s.serves() == nil }

// Pulling reports whether a process of this node may lack pages.
func (s *Service) Pulling() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.pulls) > 0
}

// InUse reports whether memory is on its way.
func (s *Service) InUse() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.loans)+len(s.pulls) > 0
}

func (s *Service) recentOutage() bool { return s.c.OutageWithin != nil && s.c.OutageWithin(Patience) }
