package leveller

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/vproc/balance"
)

// idleTick is how often a node looks at its load while no program is listed.
const idleTick = 2 * time.Second

// Processes is this node's processes: proctab.Node.
type Processes interface {
	RunQueue() (running, cpus int, err error)
	Recent() float64
	Runnable(func(p *api.Process, threads int)) (int, error)
}

// Peers is the nodes that are UP and can be asked, this one too.
type Peers interface {
	Nodes() []id.Node
	Call(ctx context.Context, n id.Node, method string, req, reply proto.Message) error
}

// Registry is cluster.Registry.
type Registry interface {
	Stale() registry.View
	Put(ctx context.Context, system bool, key string, value []byte, lease uint64) (*registry.Result, error)
}

// Config is what a Leveller needs. Its functions are called from many goroutines.
type Config struct {
	Self      id.Node
	Peers     Peers
	Registry  Registry
	Processes Processes
	Load      func(ctx context.Context, n id.Node, timeout time.Duration) api.Load

	Listed     func() bool        // whether any program is registered by its name
	Registered func(id.PID) bool  // whether a process is to be levelled
	Fixed      func(id.PID) error // why it must not be moved
	Move       func(ctx context.Context, pid id.PID, to id.Node) error

	Log *slog.Logger
}

// Leveller is load levelling on one node.
type Leveller struct {
	c          Config
	table      table
	offers     atomic.Int32
	explaining chan struct{} // holds one while that is done

	// Of Run.
	traits   map[id.PID]traits
	nonsense [id.MaxNode + 1]bool // that was logged of a node

	mu       sync.Mutex
	balancer *balance.Balancer
}

// New makes a Leveller, which the caller must close.
func New(c Config) *Leveller {
	l := &Leveller{c: c, table: table{ask: c.Load}, explaining: make(chan struct{}, 1), balancer: balance.New(c.Self)}
	l.table.ctx, l.table.cancel = context.WithCancel(context.Background())
	return l
}

// Close ends the questions to other nodes.
func (l *Leveller) Close() { l.table.close() }

// Table is the loads of the nodes. Those whose report is older than maxAge are asked, and waited for until ctx ends;
// not so one that has failed to answer before.
func (l *Leveller) Table(ctx context.Context, maxAge time.Duration) balance.Table {
	return l.table.get(ctx, l.c.Peers.Nodes(), maxAge)
}

// State is what this node tells the others with its load.
func (l *Leveller) State() (on bool, offers int) { return l.On(), int(l.offers.Load()) }

// Run levels until ctx ends.
func (l *Leveller) Run(ctx context.Context) {
	var schedule balance.Schedule
	for pause := balance.Tick; retry.Pause(ctx, pause) == nil; {
		var running int
		running, pause = l.crowded()
		if running == 0 {
			l.observe(nil)
			schedule, l.traits = balance.Schedule{}, nil
		} else if schedule.Due(running, time.Now()) {
			moves, processes := l.round(ctx, &schedule)
			schedule.Done(moves, len(l.c.Peers.Nodes()), processes, time.Now())
		}
	}
}

// crowded is the length of the run queue if that is too long, else 0; and when to look again.
func (l *Leveller) crowded() (int, time.Duration) {
	pause := balance.Tick
	if !l.On() {
		return 0, idleTick
	}
	if !l.c.Listed() { // children of bash-ll may be there all the same
		if pause = idleTick; l.c.Processes.Recent() <= 1 {
			return 0, pause
		}
	}
	running, cpus, err := l.c.Processes.RunQueue()
	if err != nil || running <= cpus { // loads says what is wrong
		return 0, pause
	}
	return running, pause
}

// observe reports whether some process is ready to move.
func (l *Leveller) observe(tasks []balance.Task) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	l.balancer.Observe(tasks, now)
	l.offers.Store(int32(l.balancer.Offers(now)))
	return l.balancer.Ready(now) > 0
}

// round decides once and makes the moves. It has looked at so many processes.
func (l *Leveller) round(ctx context.Context, schedule *balance.Schedule) (tried, processes int) {
	tasks, processes, next, err := l.look(l.traits)
	l.traits = next
	if err != nil || !l.observe(tasks) { // ps says what is wrong
		return 0, processes
	}
	table := l.Table(ctx, 0)
	l.complain(table)
	l.mu.Lock()
	moves := l.balancer.Decide(schedule.Smooth(table, l.c.Self), time.Now())
	l.mu.Unlock()
	var wg sync.WaitGroup
	for _, d := range moves {
		wg.Go(func() { l.move(ctx, d) })
	}
	wg.Wait()
	if len(moves) > 0 {
		l.offers.Store(0) // until it has looked again
	}
	return len(moves), processes
}

// complain logs once that the reports of a node make no sense.
func (l *Leveller) complain(table balance.Table) {
	for _, load := range table {
		why := load.Nonsense()
		if why != "" && !l.nonsense[load.Node] {
			l.c.Log.Warn("excluding a node from load levelling: its load report is invalid", "op", "level",
				"peer", load.Node, "err", why)
		}
		l.nonsense[load.Node] = why != ""
	}
}

func (l *Leveller) move(ctx context.Context, d balance.Decision) {
	if !l.c.Registered(d.PID) { // it has ended, or is another program now
		return
	}
	err := l.c.Move(ctx, d.PID, d.To)
	if err != nil && (ctx.Err() != nil || !l.c.Registered(d.PID)) {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil {
		l.balancer.Moved(d, time.Now())
		l.c.Log.Info("migrated a process to level the load", "op", "level", "pid", d.PID, "name", d.Name,
			"peer", d.To, "why", d.Why)
	} else if l.balancer.Refused(d, err.Error(), time.Now()) {
		l.c.Log.Info("cannot migrate a process to level the load; skipping it", "op", "level", "pid", d.PID,
			"name", d.Name, "peer", d.To, "err", err)
	}
}
