package standin

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

const (
	// orderTime is how long a stand-in may take for a set of orders, which takes it
	// microseconds: one that does not is stopped or dead.
	orderTime = 5 * time.Second
	// endTime is how many milliseconds one may take to end by itself.
	endTime = 200
	// maxStandIns bounds the stand-ins of a node.
	maxStandIns = 4096
)

// Unplaceable is the error of Create when a process cannot have its place. Nothing
// was made then, and it may be created with another PID.
type Unplaceable struct{ Cause error }

func (u *Unplaceable) Error() string {
	return "cannot preserve the process identity: " + u.Cause.Error()
}

func (u *Unplaceable) Unwrap() error { return u.Cause }

// unplaceable makes an Unplaceable.
func unplaceable(format string, args ...any) error {
	return &Unplaceable{fmt.Errorf(format, args...)}
}

// Spawner creates ordinary processes (vproc/spawn.Client).
type Spawner interface {
	Spawn(ctx context.Context, s *proc.Spec, files []*os.File) (pid int32, pidfd *os.File, err error)
}

// Config is what a Maker works with.
type Config struct {
	Spawn Spawner
	// Surrogates may be nil: then nothing is placed beside these.
	Surrogates Surrogates
	// Exited is told each end, stop and continuation of a process that Create made,
	// unless its parent is PID 1. It must not block.
	Exited func(proc.Exit)
	// Changed, if set, is told that a process is a stand-in from now on, or is none any
	// more. It must not block.
	Changed func(pid int32, is bool)
	// Reclaim, if set, undoes Family.Undo for a placeholder of the previous daemon that is about to be killed.
	Reclaim func(ctx context.Context, pid int) error
	// LeaveGuests, if set, moves a process out of the cgroup that is killed when this node is declared dead.
	LeaveGuests func(pid int) error
	// LocalView is the name of the environment variable with which a process gets a
	// view that stand-ins do not have; see vproc/spawn.
	LocalView string
	Log       *slog.Logger
	// Keeper, if set, stores the files that let the next daemon take over the placeholders.
	Keeper *keeper.Client
}

// standin is one stand-in.
type standin struct {
	pid, parent, group, session int32 // parent 1: PID 1
	pidfd                       int
	tty                         int       // which terminal of its session it has; 0: none
	mirror                      bool      // see Family
	successor                   bool      // of the leader of its session: see succeed
	member                      bool      // see CreateJob
	sharesTable                 bool      // with other members; see planTables
	reserved                    bool      // see Reserve
	template                    *Template // the one in its memory, or nil
}

// Maker makes processes that have a place, and the stand-ins that they need.
type Maker struct {
	c       Config
	arena   sys.Arena
	memory  *os.File // the arena
	reports *os.File // what stand-ins write, and this reads
	toUs    *os.File // the other end
	dev     *os.File // the directory /dev, because looking it up in a shared root can block
	ended   ended
	wake    chan struct{} // of capacity 1: something ended
	stop    chan struct{}
	wg      sync.WaitGroup

	mu     sync.Mutex
	closed bool
	root   int32 // 0: there is none
	all    map[int32]*standin
	placed map[int32]int32     // processes that were made, and their parents
	dying  map[int32]time.Time // stand-ins that were killed, and when

	keepers map[int32]*standin // by the IDs that they hold; see ReserveID

	terminals int // how many sessions got one
}

// New returns a Maker, which the caller must close. With c.Keeper, the caller must call Adopt and Start before using
// it. Otherwise New kills the placeholders of the previous daemon.
func New(c Config) (*Maker, error) {
	m := &Maker{
		c: c, wake: make(chan struct{}, 1), stop: make(chan struct{}),
		all: map[int32]*standin{}, placed: map[int32]int32{}, dying: map[int32]time.Time{},
		keepers: map[int32]*standin{},
	}
	err := m.openFiles()
	if err == nil {
		m.dev, err = os.Open("/dev")
	}
	if err == nil {
		m.arena, err = unix.Mmap(int(m.memory.Fd()), 0, sys.ArenaSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	}
	if err != nil {
		_, _, _, _ = m.memory.Close(), m.reports.Close(), m.toUs.Close(), m.dev.Close() // some may be nil
		return nil, fmt.Errorf("memory and reports of placeholder processes: %w", err)
	}
	if c.Keeper == nil {
		m.endEarlier()
		m.Start()
	}
	return m, nil
}

// Close ends all stand-ins and waits. Processes that Create made go on as children
// of PID 1.
func (m *Maker) Close() {
	m.mu.Lock()
	m.closed = true
	for _, s := range m.all {
		m.end(s)
	}
	m.mu.Unlock()
	close(m.stop)
	_ = m.reports.Close()
	m.wg.Wait()
	_ = m.toUs.Close()
	_ = m.dev.Close()
	_ = m.memory.Close()
	_ = unix.Munmap(m.arena)
}

// Create creates the process of s in s.Place. files are its descriptors 0, 1 and 2;
// with s.Session the last is a terminal, which becomes that of its session: a fourth, or
// all three are this terminal. pidfd is
// the caller's to close. *Unplaceable tells that nothing was made, *proc.Failure
// why family.Program could not be executed.
func (m *Maker) Create(ctx context.Context, s *proc.Spec, family Family,
	files []*os.File) (pid int32, pidfd *os.File, err error) {
	if err := m.refuses(s, family, files); err != nil {
		return 0, nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		return 0, nil, unplaceable("the daemon is stopping")
	}
	tty := m.terminals
	p, err := m.settleAll(ctx, s, family, files[len(files)-1])
	if err == nil {
		pidfd, err = m.become(p, s, family, files)
	}
	if err == nil {
		if err = family.Whole(p.pid); err != nil {
			_ = pidfd.Close()
		}
	}
	if err != nil {
		var f *proc.Failure
		var u *Unplaceable
		if !errors.As(err, &f) && !errors.As(err, &u) && !errors.As(err, new(spawnError)) {
			err = &Unplaceable{err}
		}
		if p != nil && !p.mirror {
			m.end(p)
		}
		if leader := m.all[s.Place.Session]; leader != nil && m.terminals > tty {
			m.takeTerminal(leader)
		}
		m.look()
		return 0, nil, err
	}
	if m.drop(p); !p.member { // otherwise its parent is no placeholder
		m.place(p.pid, s.Place.Parent)
	}
	return p.pid, pidfd, nil
}

// place notes a process that was made.
func (m *Maker) place(pid, parent int32) {
	m.placed[pid] = parent
	m.ended.mu.Lock() // what has ended is an earlier one
	defer m.ended.mu.Unlock()
	m.ended.pids = slices.DeleteFunc(m.ended.pids, func(ended int32) bool { return ended == pid })
}

// Stands reports whether a process is a stand-in.
func (m *Maker) Stands(pid int32) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.all[pid] != nil
}

// refuses tells why s is not tried.
func (m *Maker) refuses(s *proc.Spec, family Family, files []*os.File) error {
	switch {
	case s.Place.PID == 0:
		return unplaceable("no PID was requested")
	case len(files) != 3 && (len(files) != 4 || !s.Session):
		return unplaceable("%d files, needs 3", len(files))
	case len(sys.Hollow()) == 0 || family.Program == nil:
		return unplaceable("placeholder processes are not supported on this machine")
	case slices.ContainsFunc(append(s.Place.Kin(), s.Place.PID), ofNoNode):
		return unplaceable("one of its IDs is outside every node's PID range: %+v", s.Place)
	case m.c.LocalView != "" && valueOf(s.Env, m.c.LocalView) != "":
		return unplaceable("it runs under localview")
	}
	return nil
}

// ofNoNode reports whether a PID is in the window of kernel threads and what boots,
// whose numbers each node has.
func ofNoNode(pid int32) bool { return id.PID(pid).Home() == 0 }

// Foreground makes group the foreground of the terminal of a session, in the name of
// the stand-in that leads it.
func (m *Maker) Foreground(session, group int32) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.all[session]
	if s == nil {
		return fmt.Errorf("session %d has no placeholder process: %w", session, unix.ESRCH)
	}
	return m.foreground(s, group)
}

// Gone is told that the process at home has ended for which a stand-in may be here.
func (m *Maker) Gone(pid int32) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.all[pid]
	if s == nil || pid == m.root || s.mirror || s.member || s.reserved {
		return
	}
	if s.session == pid && s.parent == 1 {
		m.succeed(s)
	}
	m.end(s)
	for _, other := range m.all {
		if other.parent == pid && !other.mirror {
			other.parent = 1
		}
		if other.session == pid {
			other.tty = 0
		}
	}
}

// Release is told that a process that Create made has ended. It does not block.
func (m *Maker) Release(pid int32) {
	m.ended.mu.Lock()
	m.ended.pids = append(m.ended.pids, pid)
	m.ended.mu.Unlock()
	m.look()
}

// ended is the processes that have ended since the last look.
type ended struct {
	mu   sync.Mutex
	pids []int32
}

// living is the stand-in pid, unless it has ended, as all do when the node is fenced.
func (m *Maker) living(pid int32) *standin {
	s := m.all[pid]
	if s == nil || alive(s.pidfd) {
		return s
	}
	m.end(s)
	return nil
}

// take notes a new stand-in.
func (m *Maker) take(s *standin) {
	m.all[s.pid] = s
	if m.c.Changed != nil {
		m.c.Changed(s.pid, true)
	}
}

// drop forgets a stand-in: it has become a process, or ended.
func (m *Maker) drop(s *standin) {
	if m.all[s.pid] != s {
		return
	}
	delete(m.all, s.pid)
	if m.root == s.pid {
		m.root = 0
	}
	_ = unix.Close(s.pidfd)
	if m.c.Changed != nil {
		m.c.Changed(s.pid, false)
	}
}

// end ends a stand-in. One with children ends by itself, so that it first tells of
// those that it has reaped.
func (m *Maker) end(s *standin) {
	if m.all[s.pid] == s && m.hasChildren(s.pid) {
		sh := m.sheet()
		sh.order(0, unix.SYS_EXIT_GROUP, 0)
		if _, err := m.give(s, sh); err == nil {
			_, _ = unix.Poll([]unix.PollFd{{Fd: int32(s.pidfd), Events: unix.POLLIN}}, endTime)
		}
	}
	if m.all[s.pid] == s {
		_ = unix.PidfdSendSignal(s.pidfd, unix.SIGKILL, nil, 0)
		if len(m.dying) >= maxStandIns {
			clear(m.dying)
		}
		m.dying[s.pid] = time.Now()
		m.drop(s)
	}
}
