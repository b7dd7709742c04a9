package migrate

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/rate"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/internal/poll"
	"ssi/vproc/place"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/usage"
)

// maxMigrations is the maximum number of concurrent migrations from a node. A group counts as one.
const maxMigrations = 24

// CoordinatorConfig configures a Coordinator.
type CoordinatorConfig struct {
	Node   id.Node
	RunDir string // that of the Engine
	Peers  protocol.Opener
	Places *place.Table
	Own    *proc.Own // the node daemon's own privileges
	Log    *slog.Logger
	Lock   sync.Locker // guards the table of migrations in progress

	// View opens the mount namespace of the process space.
	View func() (*os.File, error)
	// KeepsContext, if set, reports whether a process that migrates away keeps this node's /dev.
	KeepsContext func() bool
	// DialRexecd opens a connection of the given type to the local rexecd.
	DialRexecd func(connType byte, node id.Node) (net.Conn, error)
	// Direct reports whether rexecd can open streams to other nodes by itself.
	Direct func() bool
	// WatchSurrogate keeps the location of a migrated process in Places until its surrogate exits.
	WatchSurrogate func(id.PID)
	// OutageWithin reports whether this node was out of contact with the cluster during the given period.
	OutageWithin func(time.Duration) bool
	// Adopted, if set, reports whether a process of another home node runs here without a surrogate.
	Adopted func(id.PID) bool
	// HasLeft reports whether a node is not a member.
	HasLeft func(id.Node) bool
	// Go runs a function on a goroutine that the daemon waits for. It returns false during shutdown.
	Go func(func()) bool
}

// Coordinator checks migration requests in the node daemon, connects to the target, and passes the work to rexecd.
type Coordinator struct {
	lifetime  context.Context
	c         CoordinatorConfig
	active    rate.Shares     // counts the groups that are migrating away, by requester
	migrating map[id.PID]bool // the processes in those groups

	failures []*failure // oldest first
}

// NewCoordinator returns a Coordinator that works until ctx ends.
func NewCoordinator(ctx context.Context, c CoordinatorConfig) *Coordinator {
	return &Coordinator{lifetime: ctx, c: c, migrating: map[id.PID]bool{}}
}

// HandleMigrate serves the method api.ProcessMigrate.
func (co *Coordinator) HandleMigrate(ctx context.Context, call *api.Call, in api.MigrateProcess) error {
	if !in.To.Valid() || in.PID <= 0 {
		return errno.New(errno.Invalid, "", 0, "a valid PID and node number are required")
	}
	if !slices.Contains([]string{"", api.MemoryFull, api.MemoryPre, api.MemoryPost}, in.Memory) {
		return errno.New(errno.Invalid, "", 0, "invalid memory mode %q: must be full, pre or post", in.Memory)
	}
	if in.Wait {
		in.Wait = false
		return co.ThroughOutages(ctx, in.To, OutageGrace, func() error {
			if call.HungUp() {
				return errno.New(errno.NotFound, "", 0, "the caller has exited")
			}
			return co.HandleMigrate(ctx, call, in)
		})
	}
	if len(in.With) > 0 || in.Job {
		all, err := co.MigrateTogether(ctx, call.Peer, in, nil)
		if err != nil {
			return err
		}
		return call.Reply(api.Migrated{With: all})
	}
	m := &source{MigrateProcess: in, By: call.Peer}
	if err := co.migrate(ctx, m); err != nil {
		return errno.New(errno.KindOf(err), "", 0, "cannot migrate process %d: %w", in.PID, err)
	}
	if len(m.members) > 0 {
		return call.Reply(api.Migrated{With: m.members})
	}
	return call.Reply(m.result)
}

// MigrateTogether serves a request for several processes, and returns the migrations. It skips those that have exited.
// The processes are a job if one of them is adopted. For addresses, see steer.Departure.Addresses.
func (co *Coordinator) MigrateTogether(ctx context.Context, by api.Peer, in api.MigrateProcess,
	addresses []netip.Addr) (all []api.Migration, err error) {
	pids := slices.Compact(slices.Sorted(slices.Values(append(in.With, in.PID))))
	limit := maxGroupSize
	if in.Job = in.Job || slices.ContainsFunc(pids, co.isAdopted); in.Job {
		limit = api.MaxJobSize
	}
	if len(pids) > limit {
		return nil, errno.New(errno.Full, "", 0, "cannot migrate %d processes together: the limit is %d", len(pids),
			limit)
	}
	var g group
	for _, pid := range pids {
		m := &source{MigrateProcess: in, By: by, NoPrecopy: true, Addresses: addresses}
		m.PID, m.With = pid, nil
		if err := co.check(m); err == nil {
			g = append(g, m)
		} else if !exitsSoon(ctx, pid) {
			return nil, errno.New(errno.KindOf(err), "", 0, "cannot migrate process %d: %w", pid, err)
		}
	}
	if err := co.attemptAll(ctx, g); err != nil {
		return nil, errno.New(errno.KindOf(err), "", 0, "cannot migrate the processes: %w", err)
	}
	if len(g) > 0 && len(g[0].members) > 0 {
		return g[0].members, nil
	}
	for _, m := range g {
		if m.result.PID != 0 {
			all = append(all, m.result)
		}
	}
	return all, nil
}

func (co *Coordinator) isAdopted(pid id.PID) bool { return co.c.Adopted != nil && co.c.Adopted(pid) }

// migrate migrates a local process. On error the process is unchanged.
func (co *Coordinator) migrate(ctx context.Context, m *source) error {
	if m.Call == nil && co.isAdopted(m.PID) {
		m.Job, m.NoPrecopy = true, true
	}
	order := m.order
	err := co.attempt(ctx, m)
	if !errno.Is(err, errno.Stale) || m.Call != nil || m.Memory == api.MemoryPre { // see sendAhead and group.commit
		return err
	}
	busy, cancel := context.WithTimeout(co.lifetime, busyTimeout)
	defer cancel()
	for range retry.Until(busy, 2*time.Millisecond, 200*time.Millisecond) {
		*m = source{order: order}
		m.NoPrecopy = true
		if err = co.attempt(ctx, m); !errno.Is(err, errno.Stale) {
			break
		}
	}
	return err
}

func (co *Coordinator) attempt(ctx context.Context, m *source) error {
	if err := co.check(m); err != nil {
		return err
	}
	return co.attemptAll(ctx, group{m})
}

func (co *Coordinator) attemptAll(ctx context.Context, g group) error {
	if len(g) == 0 || g[0].To == co.c.Node {
		return nil
	}
	if err := co.begin(g); err != nil {
		return err
	}
	defer co.end(g)
	for _, m := range g {
		m.Inode, _ = inodeOf(m.PID) // fails only if the process has exited
		m.Guest, m.ReportCommit = co.c.Places.Here(m.PID), true
		co.settleFailure(ctx, m)
	}
	err := co.connectAndSubmit(ctx, g)
	if err != nil {
		co.noteFailures(g)
	}
	return err
}

// check completes an order, and makes the checks that are possible while the process runs.
func (co *Coordinator) check(m *source) error {
	m.result = api.Migration{PID: m.PID, From: co.c.Node, To: m.To}
	_, _ = rand.Read(m.Token[:]) // never fails
	// A process that has just arrived runs briefly before this daemon learns of it, and before its previous migration
	// from this node has finished.
	if !poll.Until(co.lifetime, protocol.GraceTimeout,
		func() bool { return m.PID.Home() == 0 || !co.c.Places.Hidden(m.PID) }) {
		return errno.New(errno.NotFound, "", co.c.Node, "it does not run on this node")
	}
	if m.Call != nil {
		poll.Until(co.lifetime, protocol.GraceTimeout, func() bool { return !co.isMigrating(m.PID) })
	}
	own, err := co.c.Own.Privileges()
	if err != nil {
		return err
	}
	m.Filters = own.Filters + 1
	if err := co.findMounts(&m.order); err != nil {
		return err
	}
	if m.Context == 0 && co.c.KeepsContext != nil && co.c.KeepsContext() {
		m.Context = co.c.Node
	}
	if !co.isMigrating(m.PID) {
		defer usage.Spare(co.lifetime, int(m.PID))()
	}
	unfit := image.Unfit(int(m.PID), m.Filters)
	if m.Job && image.NeedsJob(unfit) {
		unfit = nil
	}
	return cmp.Or(m.checkPermission(), unfit, m.checkProcessSpace(), keeper.CheckDeviceNumbers())
}

// Fixed returns an error if even root cannot migrate a process, because it is pinned or outside the process space. It
// has no side effects.
func (co *Coordinator) Fixed(pid id.PID) error {
	o := order{PID: pid}
	if err := co.findMounts(&o); err != nil {
		return err
	}
	return cmp.Or(o.checkProcessSpace(), o.checkPermission())
}

// connectAndSubmit submits the orders. If rexecd cannot reach the target directly, it opens a stream for each process.
func (co *Coordinator) connectAndSubmit(ctx context.Context, g group) error {
	if co.c.Direct() {
		if err := co.submit(ctx, g, true); !errors.Is(err, errIndirect) {
			return err
		}
	} else if g[0].Job {
		return errno.New(errno.Unavailable, "", co.c.Node, "rexecd is starting, or is still of an earlier release")
	}
	opening, cancel := context.WithTimeout(ctx, protocol.OpenTimeout)
	defer cancel()
	for _, m := range g {
		conn, err := co.c.Peers.OpenBulk(opening, m.To, BulkMigration, nil)
		if err != nil {
			return connectError{err}
		}
		defer func() { _ = conn.Close() }()
		defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
		m.setStream(conn)
		defer m.hangUp()
	}
	return co.submit(ctx, g, false)
}

// begin marks the processes as migrating. After success, end must be called.
func (co *Coordinator) begin(g group) error {
	co.c.Lock.Lock()
	defer co.c.Lock.Unlock()
	if i := slices.IndexFunc(g, func(m *source) bool { return co.migrating[m.PID] }); i >= 0 {
		return g.wrapError(g[i], errno.New(errno.Exists, "", 0, "it is already being migrated"))
	}
	if uid := g[0].By.UID; !co.active.Allows(uid, maxMigrations) {
		return errno.New(errno.Full, "", co.c.Node,
			"the limit of concurrent migrations is reached for user %d; try again", uid)
	}
	for _, m := range g {
		co.migrating[m.PID] = true
		co.c.Places.BeginDeparture(m.PID)
	}
	co.active.Add(g[0].By.UID)
	return nil
}

// inodeOf returns the inode number of a process's pidfd.
func inodeOf(pid id.PID) (uint64, error) {
	pidfd, err := unix.PidfdOpen(int(pid), 0)
	if err != nil {
		return 0, err
	}
	defer func() { _ = unix.Close(pidfd) }()
	return sys.Inode(pidfd)
}

func (co *Coordinator) isMigrating(pid id.PID) bool {
	co.c.Lock.Lock()
	defer co.c.Lock.Unlock()
	return co.migrating[pid]
}

func (co *Coordinator) end(g group) {
	co.c.Lock.Lock()
	defer co.c.Lock.Unlock()
	for _, m := range g {
		delete(co.migrating, m.PID)
		co.c.Places.EndDeparture(m.PID)
	}
	co.active.Remove(g[0].By.UID)
}
