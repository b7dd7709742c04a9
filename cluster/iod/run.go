package iod

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/emptypb"

	"ssi/cluster"
	"ssi/cluster/endpoint"
	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/gate"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/retry"
)

const (
	// callsPerConn exceeds the sum of the calls that users can keep open, which have their own shares: blocked IPC
	// calls (7,168), watched processes (4,096), and lock waiters in /dev/shm (3,072, and as many interrupts).
	streamsPerPeer, callsPerConn = 4096, 20480
	// spareProcessors are for the goroutines that wait in the kernel, and keep one for some time.
	spareProcessors = 6
	reportTime      = 2 * time.Second
	startTime       = 2 * time.Second
	endTime         = 3 * time.Second
)

// Part is something that the role does. What it has no use for is nil.
type Part struct {
	Name string
	// Start, if set, makes what users' first command needs. It runs beside Run, and the role's socket answers when it
	// has returned, or after startTime.
	Start func(ctx context.Context) error
	// Run serves until ctx ends, and returns when all has ended that it began. It begins when the members are known.
	// An error ends the role, which is started anew. What an earlier life has left it takes over or removes first.
	Run func(ctx context.Context) error
	// Status is what `cluster -v` shows of it, if anything. It must be quick.
	Status func() api.PartInfo
	// InUse reports whether a program would lose something if release e6d5524d took over now. It must be quick.
	InUse func() bool
	// Volatile is the same for this release, apart from Host.Sections.
	Volatile func() bool
}

// Missing stands for a part that could not be made.
func Missing(h *Host, name string, why error) Part {
	h.Log.Warn("an iod subsystem failed to start", "op", "iod", "part", name, "err", why)
	return Part{Name: name, Status: func() api.PartInfo {
		return api.PartInfo{Wrong: fmt.Sprintf("%s: unavailable on this node: %v", name, why),
			Todo: "fix the cause, then kill `ssi iod` to restart it"}
	}}
}

// Run is the role; it returns its exit status. assemble makes the parts.
func Run(log *slog.Logger, stateDir string, assemble func(*Host) []Part) int {
	runtime.GOMAXPROCS(runtime.NumCPU() + spareProcessors)
	if err := run(log, stateDir, assemble); err != nil {
		log.Error("the iod daemon cannot run", "op", "iod", "err", err)
		return 1
	}
	return 0
}

func run(log *slog.Logger, stateDir string, assemble func(*Host) []Part) error {
	if err := keeper.Pulse(); err != nil {
		return err
	}
	const files = 1 << 20                                                        // the kernel gives its init only 4096
	_ = unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: files, Max: files}) // on failure fewer objects fit
	retired := keeper.Retired()
	signalled, stop := signal.NotifyContext(context.Background(), unix.SIGTERM, unix.SIGINT)
	ctx, fail := context.WithCancelCause(signalled)
	retiring := false
	defer func() {
		if !retiring { // parts that stop would answer with errors until the process has exited
			fail(nil)
			stop()
		}
	}()
	h, err := newHost(log, stateDir)
	if err != nil {
		return err
	}
	parts := assemble(h)
	var wg group
	_, known := h.Members()
	wg.run("plans", func() { fail(h.endpoint.Follow(ctx, h.Follow)) })
	select {
	case <-known:
		err = h.serve(ctx, fail, &wg, parts)
	case <-ctx.Done():
	}
	if err == nil {
		exit := make(chan struct{})
		wg.run("retirement", func() {
			if h.awaitRetirement(ctx, retired, parts) {
				close(exit)
			}
		})
		select {
		case <-exit:
			retiring = true
			return nil // as by a kill: the next life goes on with all
		case <-ctx.Done():
			if signalled.Err() == nil {
				err = context.Cause(ctx)
			}
		case <-h.Keep.Done():
			err = keeper.ErrLost
		}
	}
	fail(err)
	ended := make(chan struct{})
	go func() { // it ends with this process, if a thread sleeps until the next life answers
		h.API.Close()
		_ = h.Transport.Close() // always nil
		wg.Wait()
		close(ended)
	}()
	select {
	case <-ended:
		return err
	case <-time.After(endTime):
		return errors.Join(err, fmt.Errorf("subsystems did not stop: %v", wg.names()))
	}
}

// group is goroutines with names.
type group struct {
	sync.WaitGroup
	running sync.Map // of *string
}

func (g *group) run(name string, f func()) {
	g.running.Store(&name, nil)
	g.Go(func() {
		defer g.running.Delete(&name)
		f()
	})
}

// names is those that have not ended.
func (g *group) names() (all []string) {
	for name := range g.running.Range {
		all = append(all, *name.(*string))
	}
	return all
}

// newHost makes what lasts as long as the process.
func newHost(log *slog.Logger, stateDir string) (*Host, error) {
	ident, err := cluster.ReadIdentity(stateDir)
	if err != nil {
		return nil, err
	}
	h := &Host{Self: ident.Node, Log: log, API: api.NewServer(log), changed: make(chan struct{}), joining: true,
		lives: map[id.Node]*life{ident.Node: newLife(0)}}
	h.lives[h.Self].runs = true
	h.runsOn = func(ctx context.Context, n id.Node) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, reportTime)
		defer cancel()
		r := role{Node: n}
		err := api.Ask(ctx, api.Socket, methodRuns, r, &r)
		return r.Runs, err
	}
	if h.Keep, err = keeper.Open(log, nil); err != nil {
		return nil, err
	}
	h.Keep.StartHeartbeat()
	if err := h.takeOver(); err != nil {
		return nil, fmt.Errorf("%s: %w", handoverFile, err)
	}
	pipe, err := h.Keep.Take(keptCallsIn)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", keptCallsIn, err)
	}
	if h.Calls, err = gate.NewDesk(gate.DeskConfig{Log: log, Node: h.Self, Pipe: pipe,
		Journal: filepath.Join(keeper.RunDir, "iod.journal"), Listener: func(number uint64) (*os.File, error) {
			return h.Keep.Take(keeper.GatePrefix + strconv.FormatUint(number, 10))
		}}); err != nil {
		return nil, err
	}
	h.endpoint, err = endpoint.New(endpoint.Config{Self: h.Self, StateDir: stateDir, FirstByte: Apart, Log: log,
		Limits: ics.Limits{StreamsPerPeer: streamsPerPeer, CallsPerConn: callsPerConn,
			BackoffMax: 200 * time.Millisecond}})
	if err != nil {
		return nil, err
	}
	h.Transport = h.endpoint.Transport
	h.Transport.Handle(callPing, ics.Unary(func(_ context.Context, e *emptypb.Empty) (*emptypb.Empty, error) {
		return e, nil
	}))
	return h, nil
}

// serve starts the parts, and lets the others in.
func (h *Host) serve(ctx context.Context, fail func(error), wg *group, parts []Part) error {
	local, err := h.Keep.Listen("iod", "unix", keeper.IODSocket)
	if err != nil {
		return err
	}
	conns, err := newListener(h.Keep)
	if err != nil {
		return err
	}
	start := func(name string, run func() error) {
		wg.run(name, func() {
			if err := run(); err != nil {
				fail(fmt.Errorf("%s: %w", name, err))
			}
		})
	}
	var starts []context.Context
	for _, p := range parts {
		if p.Run != nil {
			start(p.Name, func() error { return p.Run(ctx) })
		}
		if p.Start != nil {
			over, end := context.WithTimeout(ctx, startTime)
			starts = append(starts, over)
			start(p.Name, func() error {
				defer end()
				return p.Start(ctx)
			})
		}
	}
	start("local socket", func() error {
		for _, over := range starts {
			<-over.Done()
		}
		return h.API.Serve(local.(*net.UnixListener))
	})
	start("transport", func() error { return h.Transport.Serve(conns) })
	wg.run("calls", func() { h.Calls.Serve(ctx) })
	h.Keep.AddProbe(func(context.Context) { _, _ = h.Serves(), statusOf(parts) }) // takes the central locks
	wg.run("reports", func() { report(ctx, parts) })
	return nil
}

// report tells the daemon how the parts are, until ctx ends. One that has nothing to say rests.
func report(ctx context.Context, parts []Part) {
	for told := (api.PartInfo{Does: "unknown"}); retry.Pause(ctx, reportTime) == nil; {
		now := statusOf(parts)
		if now == (api.PartInfo{}) && told == now {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, reportTime)
		if api.Ask(limited, api.Socket, methodReport, now, nil) == nil {
			told = now
		}
		cancel()
	}
}

// statusOf combines the status of all parts.
func statusOf(parts []Part) api.PartInfo {
	var does, wrong, todo []string
	for _, p := range parts {
		if p.Status != nil {
			s := p.Status()
			does, wrong, todo = add(does, s.Does), add(wrong, s.Wrong), add(todo, s.Todo)
		}
	}
	return api.PartInfo{Does: strings.Join(does, "; "), Wrong: strings.Join(wrong, "; "),
		Todo: strings.Join(todo, "; ")}
}

func add(texts []string, text string) []string {
	if text == "" {
		return texts
	}
	return append(texts, text)
}
