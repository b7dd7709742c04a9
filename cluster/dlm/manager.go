package dlm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/whole"
)

const (
	callTime              = 10 * time.Second
	firstPause, lastPause = 100 * time.Millisecond, 5 * time.Second // after a failure

	notesFile, queueFile = "dlm.json", "dlm.requests"
)

// Keeper holds files open while the daemon is started anew.
type Keeper interface {
	Put(name string, f *os.File) error
	Take(name string) (*os.File, error) // fs.ErrNotExist if there is none
	Drop(name string) error
}

// Config is what a Manager is made from.
type Config struct {
	Cluster *cluster.Cluster
	Keep    Keeper
	RunDir  string // in memory
	// Load loads a module of the kernel.
	Load func(ctx context.Context, module string) error
	// Address is where other kernels reach this one, and whether that is in the tunnel, which is open then.
	Address func(context.Context) (at netip.Addr, tunnel bool, err error)
	// Foreign reports whether the operator has another program for this.
	Foreign func(context.Context) bool
	Log     *slog.Logger
}

// notes is what the kernel was told, and has told.
type notes struct {
	Self   peer                       `json:"self"`
	Spaces map[string]phase           `json:"spaces"`
	Peers  map[id.Node]id.Incarnation `json:"peers"` // whose addresses it has
}

// Manager controls the lock manager of this machine's kernel.
type Manager struct {
	Config

	self  life
	guard guard
	ready chan struct{} // closed when lockspaces can be made

	mu    sync.Mutex
	notes notes
	noted chan struct{}     // closed when they change
	wrong map[string]string // by task
}

// New makes the part of a node. Run is only for a daemon that owns its machine, which it may reset.
func New(c Config) *Manager {
	leased := func() bool { return c.Cluster.Serving().Load().OK && c.Cluster.ServingUntil() > boottime() }
	return &Manager{Config: c, self: life{c.Cluster.Self(), c.Cluster.Incarnation()},
		guard: guard{keep: c.Keep, leased: leased, reset: resetMachine},
		notes: notes{Spaces: map[string]phase{}, Peers: map[id.Node]id.Incarnation{}},
		ready: make(chan struct{}), noted: make(chan struct{}), wrong: map[string]string{}}
}

// Run serves the kernel until ctx ends, and leaves all as it is for the next daemon.
func (m *Manager) Run(ctx context.Context) {
	if !m.insist(ctx, "start", func() error { return awaitModule(ctx) }) {
		return
	}
	if _, err := os.Stat(filepath.Join(m.RunDir, notesFile)); err != nil && m.Foreign(ctx) {
		m.Log.Info("the lock manager is left to dlm_controld, which is installed", "op", "dlm")
		return
	}
	if !m.insist(ctx, "start", m.adopt) {
		return
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { m.watch(ctx) })
	var events *os.File
	if !m.insist(ctx, "start", func() (err error) { events, err = m.openEvents(); return err }) {
		return
	}
	wg.Go(func() {
		defer func() { _ = events.Close() }()
		for ctx.Err() == nil {
			m.insist(ctx, "events of the kernel", func() error { return m.hear(ctx, events) })
		}
	})
	if !m.insist(ctx, "start", func() error { return m.introduce(ctx) }) || !m.insist(ctx, "start", welcome) {
		return
	}
	close(m.ready)
	wg.Go(func() { m.insist(ctx, "POSIX locks", func() error { return m.serveLocks(ctx) }) })
	wg.Go(func() { m.serveSpaces(ctx) })
}

// insist repeats a task until it succeeds; false means that ctx has ended.
func (m *Manager) insist(ctx context.Context, task string, do func() error) bool {
	for range retry.Until(ctx, firstPause, lastPause) {
		err := do()
		if ctx.Err() != nil {
			break
		}
		if m.tell(task, err); err == nil {
			return true
		}
	}
	return false
}

// adopt takes over from an earlier daemon.
func (m *Manager) adopt() error {
	n, _ := m.look()
	b, err := os.ReadFile(filepath.Join(m.RunDir, notesFile))
	if err == nil {
		err = json.Unmarshal(b, &n)
	}
	if err := but(err, fs.ErrNotExist); err != nil {
		return fmt.Errorf("%s: %w", notesFile, err)
	}
	if m.guard.dog, err = m.Keep.Take(keptWatchdog); but(err, fs.ErrNotExist) != nil {
		return err
	}
	if m.guard.dog != nil && n.Self.life != m.self {
		m.doom("it was declared dead")
		return errors.New("this machine is waiting for a watchdog reset")
	}
	if n.Self.Node != 0 && n.Self.Node != m.self.Node {
		return fmt.Errorf("the kernel is still configured as node %d: reboot this machine", n.Self.Node)
	}
	n.Self.life = m.self
	return m.note(func(now *notes) error { *now = n; return nil })
}

// introduce tells the kernel who it is, once in its life.
func (m *Manager) introduce(ctx context.Context) error {
	if _, err := m.Cluster.Serving().Wait(ctx, func(s cluster.Serving) bool { return s.OK }); err != nil {
		return err
	}
	at, tunnel, err := m.Address(ctx)
	if n, _ := m.look(); err != nil || n.Self.Addr.IsValid() {
		return err
	}
	if err := configure(m.Cluster.Identity().Name, m.self.Node, at); err != nil {
		return err
	}
	return m.note(func(n *notes) error { n.Self.Addr, n.Self.Tunnel = at, tunnel; return nil })
}

func (n notes) clone() notes { return notes{n.Self, maps.Clone(n.Spaces), maps.Clone(n.Peers)} }

// look is a copy of the notes, and a channel that is closed when they change.
func (m *Manager) look() (notes, <-chan struct{}) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.notes.clone(), m.noted
}

// note changes the notes; change must be quick.
func (m *Manager) note(change func(*notes) error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.noteLocked(change)
}

func (m *Manager) noteLocked(change func(*notes) error) error {
	n := m.notes.clone()
	if err := change(&n); err != nil {
		return err
	}
	b, err := json.Marshal(n)
	if err != nil {
		return err
	}
	if err := whole.Write(filepath.Join(m.RunDir, notesFile), 0o600, b); err != nil {
		return err
	}
	close(m.noted)
	m.notes, m.noted = n, make(chan struct{})
	return nil
}

// Ready waits until lockspaces can be made; the module must be loaded.
func (m *Manager) Ready(ctx context.Context) error {
	select {
	case <-m.ready:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("cannot start the lock manager (see `ssi status`): %w", context.Cause(ctx))
	}
}

// InUse reports whether this node has a lockspace. If it leaves the cluster then, the machine is reset.
func (m *Manager) InUse() bool {
	n, _ := m.look()
	return len(n.Spaces) > 0
}

// idle waits until it has none.
func (m *Manager) idle(ctx context.Context) error {
	for {
		n, changed := m.look()
		if len(n.Spaces) == 0 {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("it still has the lockspaces %s: %w", n.names(), context.Cause(ctx))
		}
	}
}

func (n notes) names() string { return strings.Join(slices.Sorted(maps.Keys(n.Spaces)), ", ") }

// tell says what is wrong with a task, or that nothing is.
func (m *Manager) tell(task string, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err == nil {
		delete(m.wrong, task)
	} else if text := task + ": " + err.Error(); text != m.wrong[task] {
		m.wrong[task] = text
		m.Log.Warn("lock manager error", "op", "dlm", "err", text)
	}
}

// Status is what others see of it: nothing while it is not used.
func (m *Manager) Status() (s api.PartInfo) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.notes.Spaces) > 0 {
		s.Does = "has the lockspaces " + m.notes.names()
	}
	if s.Wrong = strings.Join(slices.Sorted(maps.Values(m.wrong)), "; "); s.Wrong != "" {
		s.Todo = "see docs/dlm.md"
	}
	return s
}
