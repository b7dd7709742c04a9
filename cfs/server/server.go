package server

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/sys"
)

const tickTime = 250 * time.Millisecond // of housekeeping

// Config is what a Server serves.
type Config struct {
	// Dir is the tree, in the mount namespace of the thread that calls Open. What is mounted below it is left out.
	Dir string
	// Boot changes when what was not synced may be lost. "" is the boot ID of the kernel.
	Boot string
	// AbsentTime is after how long a client without a connection is Unresponsive; 0 is 5 s.
	AbsentTime time.Duration
	// RevokeTime is after how long a client without rpc.Leases is Unresponsive if it keeps a revoked token; 0 is 30 s.
	RevokeTime time.Duration
	// Grace is how long a new server waits for the clients of the last one before they are Unresponsive; 0 is 60 s.
	Grace time.Duration
	// Checkpoints is the time between two; 0 is 5 s, as the journal of ext4 has it.
	Checkpoints time.Duration
	// Heirs reports whether another node would take over a disk that has failed here; nil: none would.
	Heirs func() bool
	// Replicate, if set, is called after each flush, with the state directory. It returns when the flushed data is on
	// every copy of the disk that another server could use. If it fails, this server falls silent; see doubt.
	Replicate func(dir int) error
	// Rejects reports whether the disk rejects the writes of one of this node's paths; it may be nil.
	Rejects func() bool
	Log     *slog.Logger
}

// Server serves one export.
type Server struct {
	config   Config
	files    *files
	state    int // the directory rpc.StateDir; -1 if the file system takes none
	boot     uint64
	instance uint32 // see rpc.InheritedLossID
	serving  sync.WaitGroup
	pool     rpc.Pool
	life     context.Context // of snapshots
	end      context.CancelCauseFunc

	lost     atomic.Bool // see doubt
	diskLoss atomic.Pointer[api.CFSLoss]

	syncing sync.Mutex

	mu          sync.Mutex
	moved       *sync.Cond // a recovery has come further, or a connection has ended
	ended       bool
	sessions    map[id.Node]*session
	tokens      *token.Table
	locks       *lock.Table
	unseenOpens map[rpc.Handle]*unseenOpen
	history     history
	orphans     orphans
	mappings    mappings
	broadcasts  broadcasts
	space       space
	clock       uint64
	// unstable is who has changed a file since the last checkpoint began, and before that; 0 is several.
	unstable, stabilizing map[rpc.Handle]id.Node
	abandoned             bool // a session that has ended may have left unstable changes
	recovering            bool
	graceEnd              time.Time

	failures     map[rpc.Handle]*failure
	failuresKept int // by the last trimFailures
	slots        failureSlots
	syncFailure  uint64 // identifies the latest loss; see failSyncs
	syncsFailed  bool   // this server has called failSyncs
	writers      writerSet
	started      time.Time           // by the coarse clock, which sets ctimes
	inheritedAt  int64               // started, as UnixNano, of the last server that has inherited a loss
	evicted      map[id.Node]bool    // nodes that may return with open files
	flushing     map[rpc.Handle]bool // see flushFile
	flushed      *sync.Cond          // flushing has shrunk

	writing     int       // changes that are carried out without mu
	snapshot    *snapshot // from its point in time on
	snapshotFor id.Node   // who takes one; 0: nobody
}

// Open makes a server. It needs CAP_SYS_ADMIN and CAP_DAC_READ_SEARCH, and a file system with file handles and
// extended attributes.
func Open(c Config) (_ *Server, err error) {
	c.RevokeTime, c.Grace = cmp.Or(c.RevokeTime, 30*time.Second), cmp.Or(c.Grace, time.Minute)
	c.AbsentTime = cmp.Or(c.AbsentTime, 5*time.Second)
	s := &Server{config: c, state: -1, sessions: map[id.Node]*session{}, tokens: token.New(), locks: lock.New(),
		unstable: map[rpc.Handle]id.Node{}, graceEnd: time.Now().Add(c.Grace),
		orphans: orphans{dir: -1, files: map[rpc.Handle]*orphan{}},
		history: history{version: 1<<62 + rand.Uint64N(1<<62), dirs: map[rpc.Handle]*changedNames{}}}
	s.mappings = mappings{dir: -1, files: map[rpc.Handle]map[uint64]*mapping{}}
	s.broadcasts.pending = map[uint64]*broadcast{}
	s.unseenOpens = map[rpc.Handle]*unseenOpen{}
	s.failures, s.flushing = map[rpc.Handle]*failure{}, map[rpc.Handle]bool{}
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &now) // every kernel has it
	s.started = time.Unix(now.Unix())
	s.instance, s.evicted = rand.Uint32()|1, map[id.Node]bool{}
	s.moved, s.flushed = sync.NewCond(&s.mu), sync.NewCond(&s.mu)
	s.life, s.end = context.WithCancelCause(context.Background())
	defer func() {
		if err != nil {
			s.close()
			err = fmt.Errorf("export %s over CFS: %w", c.Dir, err)
		}
	}()
	if c.Boot == "" {
		if c.Boot, err = sys.BootID(); err != nil {
			return nil, err
		}
	}
	s.boot = digest(c.Boot)
	if s.files, err = openFiles(c.Dir); err != nil {
		return nil, err
	}
	if err := s.loadState(); err != nil {
		return nil, err
	}
	if s.recovering, s.abandoned = len(s.sessions) > 0, true; !s.recovering {
		s.resumeFailures()
	}
	s.measure()
	return s, nil
}

// Run keeps house until ctx ends. Then it ends all connections, syncs and closes: another server may follow, on any
// node that gets the disk.
func (s *Server) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	wg.Go(func() { every(ctx, tickTime, s.tick) })
	wg.Go(func() { every(ctx, tickTime, s.collect) })
	every(ctx, cmp.Or(s.config.Checkpoints, 5*time.Second), func() {
		if s.checkpoint() == nil { // else it has logged
			s.sweepMappings()
		}
	})
	s.end(errEnded)
	wg.Wait()
	s.mu.Lock()
	s.ended = true
	for _, c := range s.sessions {
		s.disconnect(c)
	}
	s.mu.Unlock()
	s.serving.Wait()
	defer s.close()
	return s.checkpoint()
}

func every(ctx context.Context, d time.Duration, f func()) {
	t := time.NewTicker(d)
	defer t.Stop()
	for {
		select {
		case <-t.C:
			f()
		case <-ctx.Done():
			return
		}
	}
}

// tick notes which clients wait for the server, and measures the free space.
func (s *Server) tick() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.Lost() {
		return
	}
	now := time.Now()
	for _, c := range s.sessions {
		if l := c.link; l != nil && len(l.versions)+len(l.slots) > 0 {
			c.waited = now
		}
	}
	s.measure()
}

func (s *Server) close() {
	for _, c := range s.sessions {
		closeFD(c.dir)
	}
	for _, o := range s.orphans.files {
		closeFD(o.fd)
	}
	closeFD(s.orphans.dir)
	closeFD(s.mappings.dir)
	closeFD(s.state)
	if s.files != nil {
		s.files.close()
	}
}

func closeFD(fd int) {
	if fd >= 0 {
		_ = unix.Close(fd)
	}
}

// Evict ends the session of a node that is dead: its tokens, locks and opens go, and a recovery does not wait for it.
func (s *Server) Evict(node id.Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.ended {
		s.evict(s.sessions[node], "its node is gone")
	}
}

// Nodes are those with a session, also one that the last server had.
func (s *Server) Nodes() []id.Node {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(maps.Keys(s.sessions))
}

// File opens a regular file to be read by the client on this node, which has its token.
func (s *Server) File(h rpc.Handle) (*os.File, error) {
	if !s.enter() {
		return nil, unix.EAGAIN
	}
	defer s.serving.Done()
	f, err := s.files.get(h, false)
	if err != nil {
		return nil, err
	}
	defer s.files.put(f)
	return os.Open(f.path())
}

// enter reports whether Run goes on, which then waits for Server.serving.Done.
func (s *Server) enter() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended || s.Lost() {
		return false
	}
	s.serving.Add(1)
	return true
}
