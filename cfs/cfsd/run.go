package cfsd

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"os"
	"os/signal"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/client"
	"ssi/internal/api"
	"ssi/internal/expiry"
	"ssi/internal/keeper"
	"ssi/internal/special"
	"ssi/internal/sys"
)

const (
	// followTime is how often what has failed is tried again.
	followTime = time.Second
	// leaveTime is how long a client that shuts down waits without a connection to its server.
	leaveTime = 20 * time.Second
	endTime   = 8 * time.Second
)

// daemon is the state of the role.
type daemon struct {
	log      *slog.Logger
	stateDir string
	keep     *keeper.Client
	shelf    *keeper.Shelf
	hook     *special.Hook
	news     chan struct{}      // of capacity 1: the plan was read anew
	asks     chan chan unserved // of those who wait until the plan was followed
	quit     func()             // ends this life
	wg       sync.WaitGroup
	clients  client.Group
	// claimsFailed is set while lostClaims fails.
	claimsFailed atomic.Bool
	wake         *expiry.Alarm // see readLease

	listeners listeners

	heeding sync.Mutex // no older plan follows a newer one

	mu      sync.Mutex
	plan    Plan
	renewed chan struct{} // closed when it was read anew
	exports map[string]*export
	mounts  map[string]*mount
	failed  map[string]error // why a file system is not there, or its server was not reached
}

// ballastSize is the size of an unused allocation. It takes no memory itself, but lets that much more garbage
// accumulate between collections, each of which scans all cached inodes.
const ballastSize = 16 << 20

// Run is the role; it returns its exit status.
func Run(log *slog.Logger, stateDir string) int {
	runtime.GOMAXPROCS(runtime.NumCPU() + client.Processors)
	defer runtime.KeepAlive(make([]byte, ballastSize))
	if err := sys.RaisePriority(); err != nil {
		log.Info("serving files without a raised CPU priority", "op", "cfs", "err", err)
	}
	if err := run(log, stateDir); err != nil {
		log.Error("the cfs daemon failed", "op", "cfs", "err", err)
		return 1
	}
	return 0
}

func run(log *slog.Logger, stateDir string) error {
	if err := keeper.Pulse(); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM, unix.SIGINT)
	defer stop()
	late := machineEnds() // PID 1 has started it only to store what an earlier life has left
	d := &daemon{log: log, stateDir: stateDir, news: make(chan struct{}, 1), quit: stop, hook: special.NewHook(log),
		asks: make(chan chan unserved), renewed: make(chan struct{}),
		exports: map[string]*export{}, mounts: map[string]*mount{}, failed: map[string]error{}}
	d.clients.Changed, d.clients.LostElsewhere = d.publishHolders, d.lostClaims
	var err error
	if d.wake, err = expiry.NewAlarm(); err != nil {
		return err
	}
	if d.keep, err = keeper.Open(log, nil); err != nil {
		return err
	}
	defer func() { _ = d.keep.Close() }()
	d.keep.StartHeartbeat()
	d.keep.AddProbe(func(ctx context.Context) { _, _ = d.status(ctx, statusParams{}) }) // takes the central locks
	if d.shelf, err = keeper.NewShelf(); err != nil {
		return err
	}
	l, err := d.keep.Listen("cfs", "unix", socket)
	if err = errors.Join(err, d.keep.Replace("connections of cfs", d.shelf, d.inherit), d.heed()); err != nil {
		return err
	}
	d.follow()
	watching, stopAlarm := context.WithCancel(ctx)
	d.wg.Go(func() {
		if err := d.wake.Run(watching); err != nil {
			log.Info("watching the lease without real-time priority", "op", "cfs", "err", err)
		}
	})
	d.resumeListeners(watching)
	calls := d.server(watching)
	d.wg.Go(func() {
		if err := calls.Serve(l.(*net.UnixListener)); err != nil {
			log.Error("cannot accept requests from the node daemon", "op", "cfs", "err", err)
			stop()
		}
	})
	tick := time.NewTicker(followTime)
	defer tick.Stop()
	for !late && ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-d.news:
			d.follow()
		case done := <-d.asks:
			done <- d.follow()
		case <-tick.C:
			d.sweep() // a node may have died while it was let in
			d.follow()
		case <-d.keep.Done():
			stopAlarm()
			return errors.Join(keeper.ErrLost, d.end(calls))
		}
	}
	stopAlarm()
	return d.end(calls)
}

func machineEnds() bool {
	_, err := os.Stat(keeper.EndMark)
	return err == nil
}

// current is the plan.
func (d *daemon) current() Plan {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.plan
}

// running is what runs now.
func (d *daemon) running() (map[string]*export, map[string]*mount) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.exports), maps.Clone(d.mounts)
}

// heed reads the plan, and does what cannot wait.
func (d *daemon) heed() error {
	d.heeding.Lock()
	defer d.heeding.Unlock()
	plan, err := readPlan(d.keep)
	if err != nil {
		return err
	}
	d.mu.Lock()
	before := d.plan
	d.plan = plan
	close(d.renewed)
	d.renewed = make(chan struct{})
	d.mu.Unlock()
	exports, mounts := d.running()
	for name, m := range mounts {
		was, _ := before.Mount(name)
		if now, ok := plan.Mount(name); plan.fences(now) && !before.fences(was) {
			m.client.Fence()
		} else if ok && (now.Node != was.Node || plan.narrow(now.Node) != before.narrow(now.Node)) {
			// A dead server does not close its connection, and a connection cannot change its packet size.
			m.client.Disconnect()
		}
	}
	for _, e := range exports {
		d.evict(e, plan)
	}
	select {
	case d.news <- struct{}{}:
	default:
	}
	return nil
}

// followNow returns when the plan was followed, with the servers that do not run all the same.
func (d *daemon) followNow(ctx context.Context, _ struct{}) (unserved, error) {
	if err := d.heed(); err != nil {
		return nil, err
	}
	done := make(chan unserved, 1)
	select {
	case d.asks <- done:
		return <-done, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// sweep evicts by the plan that was read last.
func (d *daemon) sweep() {
	d.heeding.Lock()
	defer d.heeding.Unlock()
	exports, _ := d.running()
	for _, e := range exports {
		d.evict(e, d.current())
	}
}

// evict ends the sessions of nodes that are not alive.
func (d *daemon) evict(e *export, plan Plan) {
	if len(plan.Nodes) == 0 {
		return
	}
	d.withServer(e, func() { // sweep retries
		for _, n := range e.server.Nodes() {
			if n != plan.Self && !plan.node(n).Alive {
				e.server.Evict(n)
			}
		}
	})
}

// server answers the node daemon. Guards are served until life ends.
func (d *daemon) server(life context.Context) *api.Server {
	s := api.NewServer(d.log)
	s.Handle(methodHeed, api.Limited(true, func(context.Context, *api.Call) error { return d.heed() }))
	s.Handle(methodFollow, api.Limited(true, api.Answers(d.followNow)))
	s.Handle(methodMute, api.Limited(true, api.Answers(d.mute)))
	s.Handle(methodSync, syncHandler(d.serveSync))
	s.Handle(methodAlone, api.Limited(true,
		api.Answers(func(_ context.Context, p syncParams) (bool, error) { return d.alone(p.Name), nil })))
	s.Handle(methodGuard, api.Limited(true,
		api.Answers(func(_ context.Context, p guardParams) (bool, error) { return d.guard(life, p) })))
	s.Handle(methodStatus, api.Limited(true, api.Answers(d.status)))
	s.Handle(methodTroubles, api.Limited(true, api.Answers(d.troubles)))
	s.Handle(methodDismiss, api.Limited(true, api.Answers(d.dismiss)))
	s.Handle(methodWho, api.Limited(true, api.Answers(d.who)))
	s.Handle(api.MethodFileLocks, api.Limited(true, api.Answers(d.fileLocks)))
	s.Handle(api.MethodEnforceClaims, api.Limited(true, api.Answers(d.enforceClaims)))
	s.Handle(methodSnapshot, api.Limited(true, api.With(d.snapshot)))
	s.Handle(methodAccept, api.Limited(true, d.accept))
	return s
}

// end stops all. If the machine goes on, so do the file systems, with the next life.
func (d *daemon) end(calls *api.Server) (err error) {
	exports, mounts := d.running()
	if machineEnds() {
		var leaving sync.WaitGroup
		for _, m := range mounts {
			leaving.Go(func() { d.leave(m) })
		}
		leaving.Wait()
		d.listeners.drop(func(string, *listener) bool { return true })
		err = d.keep.Drop(keeper.CFSPlan)
	}
	for _, m := range mounts {
		m.stop()
	}
	for _, e := range exports {
		e.stop()
	}
	ended := make(chan struct{})
	go func() { // it ends with this process, if a thread sleeps until the next life answers
		calls.Close()
		d.wg.Wait()
		close(ended)
	}()
	select {
	case <-ended:
		return err
	case <-time.After(endTime):
		return errors.Join(err, errors.New("timed out waiting for the CFS clients and servers to stop"))
	}
}
