package service

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/whole"
)

const (
	// lookTime is how often a node looks whether systemd has read unit files.
	lookTime  = 500 * time.Millisecond
	writeTime = 5 * time.Second // for one change of the registry
	// settleTime is after how long this node sees files that another one has changed: NFS says so within 3 s.
	settleTime = 4 * time.Second
	// maxDisputes is how often a node insists on its files, though others see different ones.
	maxDisputes = 3
	minExtend   = 50 * time.Millisecond
	maxFound    = 1 << 20 // bytes
	maxWrong    = 5       // things that Status tells
)

// Config is what a node has to do with services.
type Config struct {
	Cluster *cluster.Cluster
	Shared  bool // no node of the cluster has the root on its disk, and each has it from the start
	// Prepare makes what services expect on all nodes and packages make on one.
	Prepare func(context.Context) error
	Log     *slog.Logger
}

// Services is those of this node.
type Services struct {
	Config
	reload func(context.Context) error // has systemd read all unit files
	wake   chan struct{}               // holds one value when something was done
	placed chan struct{}               // holds one value when there are services for extend
	doubt  chan struct{}               // holds one value when units may have failed, for review

	suspicion chan struct{} // holds one value when monitor should inspect the services
	reloaded  chan struct{} // holds one value when upkeepInput has changed
	slots     chan struct{} // see takeSlot
	preparing chan struct{} // holds one value while Prepare runs

	mu       sync.Mutex
	serving  bool
	own      found           // unit files of this node
	jobs     map[string]job  // what is being done to a service
	left     map[string]bool // services that have stopped here, which the others do not know yet
	failed   map[string]error
	problem  error
	homeless []string // services that no node can run
	differs  []string // where files of this node and of others do not say the same
	running  int

	health     map[string]*health // of the placed services that this node holds
	jobChanges uint64             // counts the starts and ends of jobs
	rewritten  chan struct{}      // see Sockets

	wasActive   map[string][]string // see noteActive
	upkeepInput upkeepInput
	graph       *graph               // from upkeep; it is not modified
	stopped     map[string]time.Time // api.ServiceState.Stopped; it is not modified

	// Of look alone.
	files    files
	routes   []byte               // what Relay was told
	waiting  map[string]time.Time // since when each service has waited for its predecessors
	unqueued map[string]bool      // the services for which cancelStarts has run
}

// files is what a node remembers of the files of units.
type files struct {
	read     string    // their stamp when this node last looked
	other    string    // that of another node, if it differs
	since    time.Time // since when
	asked    bool      // systemd was told to read them
	disputes int
	units    map[string]api.ServiceUnit // what this node has said, if its root is its own
}

// New makes the part of a node; Run does its work.
func New(c Config) *Services {
	return &Services{Config: c, reload: Reload, wake: make(chan struct{}, 1), placed: make(chan struct{}, 1),
		doubt: make(chan struct{}, 1), jobs: map[string]job{}, left: map[string]bool{}, failed: map[string]error{},
		rewritten: make(chan struct{}), suspicion: make(chan struct{}, 1), health: map[string]*health{},
		reloaded: make(chan struct{}, 1), graph: newGraph(found{}), wasActive: map[string][]string{},
		slots: make(chan struct{}, jobSlots), preparing: make(chan struct{}, 1), unqueued: map[string]bool{}}
}

// Register adds the methods to the server of the local socket.
func (s *Services) Register(a *api.Server) {
	a.Handle(api.MethodServiceMove,
		api.Limited(true, api.Answers(func(ctx context.Context, p api.ServiceMoveParams) (struct{}, error) {
			return struct{}{}, s.move(ctx, p)
		})))
	a.Handle(api.MethodServiceRequest,
		api.Limited(true, api.Answers(func(ctx context.Context, p api.ServiceRequestParams) (struct{}, error) {
			return struct{}{}, s.recordRequest(ctx, p)
		})))
}

// Serve tells that the node serves: it may run what the cluster places here.
func (s *Services) Serve() {
	s.mu.Lock()
	s.serving = true
	s.mu.Unlock()
	signal(s.wake)
	signal(s.doubt)
}

// Fence ends what another node may start.
func (s *Services) Fence(cause string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.serving = false
	for _, j := range s.jobs {
		j.cancel()
	}
	if s.own.Stamp == "" { // this daemon has just begun
		own, _ := loadFound()
		s.setOwn(own)
	}
	names := s.own.once(flagged())
	if len(names) == 0 {
		return
	}
	err := end(names, s.own)
	s.Log.Warn("stopped services that another node may take over", "op", "service", "cause", cause,
		"services", names, "err", err)
}

// Gone notes that a node that has left the cluster runs nothing any more. If the node has rejoined meanwhile,
// other nodes have noted that already.
func (s *Services) Gone(ctx context.Context, n id.Node, _ string) error {
	if s.Cluster.Members().Load().Get(s.Cluster.Self()).Info.Witness { // it writes nothing: the others do
		return nil
	}
	return s.update(ctx, func(state *api.ServiceState) (bool, error) {
		runs := slices.Contains(state.Nodes, n)
		for _, held := range state.Held {
			runs = runs || slices.Contains(held, n)
		}
		if !runs {
			return false, nil
		}
		if err := s.Cluster.Barrier(ctx); err != nil { // the members are to be younger than the state
			return false, err
		}
		if s.Cluster.Members().Load().Get(n).State.Alive() {
			return false, nil
		}
		forget(state, n)
		return true, nil
	})
}

// signal wakes who waits for a channel of capacity 1.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Run starts and stops services of this node until ctx ends. It never fails: a node without services is still a node.
func (s *Services) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	if _, err := s.Cluster.Serving().Wait(ctx, func(v cluster.Serving) bool { return v.OK }); err != nil {
		return // the node ends
	}
	wg.Go(func() { s.extend(ctx) })
	wg.Go(func() { s.review(ctx) })
	wg.Go(func() { s.monitor(ctx) })
	wg.Go(func() { s.upkeep(ctx) })
	tick := time.NewTicker(lookTime)
	defer tick.Stop()
	var generated time.Time
	for told := ""; ctx.Err() == nil; {
		_, members := s.Cluster.Members().Get()
		_, revision := s.Cluster.Revision().Get()
		err := s.look(ctx, &wg)
		s.mu.Lock()
		s.problem = err
		s.mu.Unlock()
		if wrong := s.Status().Wrong; wrong != told && ctx.Err() == nil {
			if told = wrong; wrong != "" {
				s.Log.Warn("cannot manage this node's services", "op", "service", "err", wrong)
			}
		}
		for idle := true; idle; {
			select {
			case <-ctx.Done():
				return
			case <-members:
			case <-revision:
			case <-s.wake:
			case <-tick.C:
				now := time.Time{}
				if info, err := os.Stat(foundFile); err == nil {
					now = info.ModTime()
				}
				idle = now.Equal(generated) && s.files.other == "" && len(s.waiting) == 0 && err == nil && !s.ended()
				generated = now
				continue
			}
			idle = false
		}
	}
}

// ended reports whether Guard has ended services that belong here.
func (s *Services) ended() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.serving && len(flagged()) < s.running
}

// extend tells Guard that the services here may go on, for as long as this node serves. It looks often: a lease is
// renewed late while another node takes init.
func (s *Services) extend(ctx context.Context) {
	pause := max(s.Cluster.NodeLease()/32, minExtend)
	for told := time.Duration(0); ; {
		s.mu.Lock()
		running, until := s.running > 0, s.Cluster.ServingUntil()
		if running && until != told {
			told = until
			if err := extend(until); err != nil {
				s.Log.Error("cannot extend the service deadline; placed services will stop soon",
					"op", "service", "err", err)
			}
		}
		s.mu.Unlock()
		if running {
			_ = retry.Pause(ctx, pause)
		} else {
			select {
			case <-ctx.Done():
			case <-s.placed:
			}
		}
		if ctx.Err() != nil {
			return
		}
	}
}

// look does what there is to do now.
func (s *Services) look(ctx context.Context, wg *sync.WaitGroup) error {
	own, err := loadFound()
	if errors.Is(err, fs.ErrNotExist) {
		return nil // this node has no services
	}
	if err != nil {
		return err
	}
	view := s.Cluster.Registry().Stale()
	state, revision, err := load(view)
	if err != nil {
		return err
	}
	members, self := s.Cluster.Members().Load(), s.Cluster.Self()
	s.mu.Lock()
	s.setOwn(own)
	serving := s.serving
	left := slices.Collect(maps.Keys(s.left))
	s.mu.Unlock()
	if !serving {
		s.waiting = nil
		return nil
	}
	next := clone(state)
	if !slices.Contains(next.Nodes, self) {
		next.Nodes = append(next.Nodes, self)
		slices.Sort(next.Nodes)
	}
	root := rootIn(view)
	root.Outside = root.Outside || s.Shared
	var differs []string
	disputed := s.files.disputes
	if own.Own {
		declare(&next, self, own.Units, s.files.units)
		differs = disputes(&next, own.Units, func(name string) bool { return Installed("", name) })
	} else {
		s.compare(ctx, wg, time.Now(), &next, own, root)
		if next.Stamp == own.Stamp && own.Groups != nil {
			next.Follows = own.Groups
		}
	}
	s.handOver(&next, left)
	around := Around{Able: able(next.Nodes, members), Init: initFor(view, members), Home: root.Node}
	if root.Outside {
		around.Home = 0
	}
	dropOutdatedMoves(&next, state.Units)
	dropOutdatedStops(&next)
	failures := s.confirmedFailures()
	restarts := recordFailures(&next, self, failures, around, time.Now())
	moveFollowers(&next, around)
	take, leave := Decide(&next, self, around)
	unread := func(name string) bool { return own.unread(&next, name) }
	take = slices.DeleteFunc(take, func(name string) bool { return slices.ContainsFunc(Group(&next, name), unread) })
	if !own.Own { // else its files stay as they are, and others run the service
		leave = slices.DeleteFunc(leave, unread)
	}
	s.tellStarts(&next)
	s.takeInOrder(&next, own, take, around, members)
	if !same(state, next) {
		if err := s.store(ctx, next, revision); err != nil {
			s.files.disputes = min(s.files.disputes, disputed) // no other node has seen this one
			if errno.Is(err, errno.Exists) {
				return nil // another node was first: there is a new revision to look at
			}
			return err
		}
	}
	s.scheduleRestarts(failures, restarts)
	if own.Own {
		s.files.units = maps.Clone(own.Units)
		if err := release(own); err != nil {
			return err
		}
	}
	routes := routesOf(&next, self, root)
	if err := s.tellRoutes(routes); err != nil {
		return err
	}
	var homeless []string
	if len(around.Able) > 0 && around.Able[0] == self { // one of them says so
		homeless = Homeless(&next, around)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.homeless, s.differs, s.stopped = homeless, append(differs, s.graph.separated(&next, routes)...), next.Stopped
	groups := !own.Own && cmp.Or(around.Home, around.Init) == self
	if in := (upkeepInput{own.Stamp, own.Generated, groups, stoppedEverywhere(&next)}); in != s.upkeepInput {
		s.upkeepInput = in
		signal(s.reloaded)
	}
	for _, name := range left {
		delete(s.left, name)
		delete(s.wasActive, name)
	}
	s.carryOut(ctx, wg, &next, leave)
	return nil
}

// unread reports whether systemd of this node has yet to read what the cluster knows of a service. Until then it would
// not find one that is new, and would start one that runs elsewhere.
func (f found) unread(state *api.ServiceState, name string) bool {
	u, ok := state.Units[name]
	return ok && name != api.ServiceOthers && !fits(f.Units[name], u)
}

// tellRoutes tells Relay where services run, if that is news.
func (s *Services) tellRoutes(r routes) error {
	b, err := json.Marshal(r)
	if err != nil || bytes.Equal(b, s.routes) {
		return err
	}
	if err := whole.Write(routesFile, 0o644, b); err != nil {
		return err
	}
	s.routes = b
	return nil
}

// Status is what others see of it.
func (s *Services) Status() (p api.PartInfo) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running > 0 {
		p.Does = fmt.Sprintf("%d services run here because the cluster placed them", s.running)
	}
	wrong := slices.Concat(s.own.Wrong, s.differs)
	for _, name := range slices.Sorted(maps.Keys(s.failed)) {
		wrong = append(wrong, s.failed[name].Error())
	}
	for _, name := range slices.Sorted(maps.Keys(s.health)) {
		if trouble := s.health[name].trouble(); trouble != "" && s.failed[name] == nil {
			wrong = append(wrong, name+": "+trouble)
		}
	}
	for _, name := range s.homeless {
		wrong = append(wrong, name+" runs nowhere: no node that its placement allows is UP and runs services")
	}
	if s.problem != nil {
		wrong = append(wrong, s.problem.Error())
	}
	if more := len(wrong) - maxWrong; more > 0 {
		wrong = append(wrong[:maxWrong], fmt.Sprintf("%d more", more))
	}
	if len(wrong) > 0 {
		p.Wrong, p.Todo = strings.ReplaceAll(strings.Join(wrong, "; "), "\n", "; "),
			"see `systemctl status` for the service; `ssi service` lists where services run"
	}
	return p
}
