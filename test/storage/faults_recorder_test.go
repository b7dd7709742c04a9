package storage_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// A faultRecorder receives the events of all workers. It runs in the test process and listens on a Unix socket in each
// node, so no fault reaches its records.
type faultRecorder struct {
	t       *testing.T
	trace   io.Writer
	workers []string // "WORKLOAD/METHOD"; each node runs all
	wg      sync.WaitGroup

	mu      sync.Mutex
	lastID  int
	objects map[string]*objectHistory
	failed  map[string]bool // workloads with a violation; they are stopped, to report only the first
	states  map[nodeWorker]*workerState
	polls   map[id.Node]time.Time // when each supervisor last reported
	shm     string                // the current object in /dev/shm; "" after an operation on it has failed
	lastShm string                // the object that workers use
	errors  []workerError         // since takeErrors
	audit   bool                  // the last fault is over

	services map[string]*serviceHistory
	resumed  map[id.Node]time.Time // when each node was last resumed from a pause
}

type nodeWorker struct {
	node id.Node
	name string
}

// A workerError is an error or the death of a worker.
type workerError struct {
	nodeWorker
	text string
}

func (e workerError) String() string { return fmt.Sprintf("%s on node %d: %s", e.name, e.node, e.text) }

type workerState struct {
	acks, errors int
	lastAck      int // the ID of the last operation that succeeded
	lastEvent    string
	lastError    string
}

// A workerSession is the connection of one process.
type workerSession struct {
	node   id.Node
	object string // of op; "" between operations
	op     *faultOp
}

type faultReply struct {
	ID      int      `json:"id"`
	Workers []string `json:"workers"`
	Shm     string   `json:"shm"`
	Audit   bool     `json:"audit"`
}

func newFaultRecorder(t *testing.T, workloads []string, trace io.Writer) *faultRecorder {
	r := &faultRecorder{t: t, trace: trace, objects: map[string]*objectHistory{}, failed: map[string]bool{},
		states: map[nodeWorker]*workerState{}, polls: map[id.Node]time.Time{},
		services: map[string]*serviceHistory{}, resumed: map[id.Node]time.Time{}}
	for _, name := range workloads {
		switch name {
		case servicesWorkload:
		case "migrate":
			r.workers = append(r.workers, name+"/move")
		case "private-onnode":
			r.workers = append(r.workers, name+"/echo")
		case "onnode":
			r.workers = append(r.workers, name+"/start", name+"/echo")
		default:
			r.workers = append(r.workers, name+"/read", name+"/write")
		}
	}
	for _, n := range harness.FirstNodes(faultNodes) {
		for _, name := range r.workers {
			r.states[nodeWorker{n, name}] = &workerState{}
		}
	}
	t.Cleanup(r.wg.Wait)
	return r
}

func workloadOf(worker string) string { return worker[:strings.IndexByte(worker, '/')] }

// with calls f with the recorder locked.
func (r *faultRecorder) with(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

// listen serves the workers of node n, whose root directory is root, until stop is called or the test ends.
func (r *faultRecorder) listen(n id.Node, root string) (stop func()) {
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: root + "/run/faults.sock"})
	testkit.Must(r.t, err)
	l.SetUnlinkOnClose(false)
	ctx, stop := context.WithCancel(r.t.Context())
	context.AfterFunc(ctx, func() { _ = l.Close() })
	r.wg.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			r.wg.Go(func() { r.serve(ctx, n, conn) })
		}
	})
	return stop
}

func (r *faultRecorder) serve(ctx context.Context, n id.Node, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	s := &workerSession{node: n, op: &faultOp{}}
	for in, out := json.NewDecoder(conn), json.NewEncoder(conn); ; {
		var e faultEvent
		if in.Decode(&e) != nil || out.Encode(r.handle(s, e)) != nil {
			break
		}
	}
	r.with(func() {
		if s.object == r.shm {
			r.shm = ""
		}
	})
}

func (r *faultRecorder) handle(s *workerSession, e faultEvent) faultReply {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch e.Kind {
	case "poll":
		r.polls[s.node] = time.Now()
		return faultReply{Workers: slices.DeleteFunc(slices.Clone(r.workers), func(name string) bool {
			return r.failed[workloadOf(name)]
		})}
	case "service":
		r.recordService(s.node, e)
		return faultReply{}
	case "settings":
		return faultReply{Shm: r.lastShm, Audit: r.audit}
	}
	if workload := workloadOf(e.Worker); !r.failed[workload] {
		if err := r.record(s, e); err != nil {
			r.failed[workload] = true
			r.t.Errorf("%s VIOLATION: %s on node %d, operation %d: %v", faultClock(), e.Worker, s.node, s.op.id, err)
		}
	}
	fmt.Fprintln(r.trace, faultClock(), "node", s.node, e.Worker, s.op.id, e.Kind, cmp.Or(e.Text, e.Object), e.Last, e.Count+len(e.Records))
	return faultReply{ID: s.op.id}
}

func (r *faultRecorder) record(s *workerSession, e faultEvent) error {
	state := r.states[nodeWorker{s.node, e.Worker}]
	state.lastEvent = e.Kind + " at " + faultClock()
	switch e.Kind {
	case "violation":
		return errors.New(e.Text)
	case "error", "refused": // a refused migration leaves its process unharmed
		if e.Kind == "error" {
			r.errors = append(r.errors, workerError{nodeWorker{s.node, e.Worker}, e.Text})
		}
		state.errors++
		state.lastError = e.Text
		return nil
	case "begin":
		r.lastID++
		s.op, s.object = &faultOp{id: r.lastID}, e.Object
		if r.objects[e.Object] == nil {
			r.objects[e.Object] = newObjectHistory()
		}
	}
	history := r.objects[s.object]
	if e.Kind == "ack" {
		state.acks++
		state.lastAck, s.object = s.op.id, ""
	}
	return history.apply(s.op, e)
}

// takeErrors returns the errors and deaths of workers since the last call.
func (r *faultRecorder) takeErrors() (list []workerError) {
	r.with(func() { list, r.errors = r.errors, nil })
	return list
}

// stalled describes the workers that have not completed an operation with an ID above since, by workload.
func (r *faultRecorder) stalled(since int) map[string][]string {
	r.mu.Lock()
	defer r.mu.Unlock()
	stalled := map[string][]string{}
	for w, state := range r.states {
		if workload := workloadOf(w.name); state.lastAck <= since && !r.failed[workload] {
			stalled[workload] = append(stalled[workload],
				fmt.Sprintf("\n%s on node %d: last event: %s; last error: %s", w.name, w.node, state.lastEvent, state.lastError))
		}
	}
	return stalled
}

// summarize logs the number of successes and errors of each worker.
func (r *faultRecorder) summarize() {
	r.mu.Lock()
	defer r.mu.Unlock()
	acks, failures := map[string]int{}, map[string]int{}
	for w, state := range r.states {
		acks[w.name] += state.acks
		failures[w.name] += state.errors
	}
	for _, name := range slices.Sorted(maps.Keys(acks)) {
		r.t.Logf("%-22s %6d acknowledged %5d errors", name, acks[name], failures[name])
	}
}

// faultClock returns the time of day, for comparison with the logs of the nodes.
func faultClock() string { return time.Now().UTC().Format("15:04:05.000") }
