package storage

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"ssi/cfs/cfsd"
	"ssi/cfs/drbd"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/kernelnet"
	"ssi/cfs/mirror"
	"ssi/cluster"
	"ssi/cluster/member"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/errno"
	"ssi/internal/retry"
)

const (
	// Mirrors get consecutive DRBD minor numbers and TCP ports. The ports are privileged and not assigned by IANA.
	firstMinor, firstPort, maxMirrors = 100, 288, 20

	// keyMirrorSecret is the registry key of the secret with which legs authenticate each other.
	keyMirrorSecret = "/sys/secret/mirror" //nolint:gosec // the name of a key

	// legPollInterval is how often a node polls its legs. It limits how long a suspended primary goes unnoticed.
	legPollInterval = 200 * time.Millisecond
)

// mirrorSet maintains the mirror records in the registry, and this node's legs.
type mirrorSet struct {
	cluster  *cluster.Cluster
	catalog  *catalog.Store
	daemon   *cfsd.Control
	network  *kernelnet.Network
	problems *problems
	log      *slog.Logger
	writeMu  *sync.Mutex // serializes this node's registry writes for disks and mirrors

	tables    []config.Storage // [[storage]] in this node's ssi.toml
	container bool             // the node shares its kernel with a host

	load   func(module string) error // loads a kernel module from the machine's own root
	settle func()                    // starts deferred boot work, such as loading disk drivers

	// kernelAddress returns the address at which other kernels reach this node.
	kernelAddress func(context.Context) (addr netip.Addr, inTunnel bool, err error)

	legs [maxMirrors]struct {
		sync.Mutex
		leg     *mirror.Leg
		stalled atomic.Bool // not guarded by the lock; see watchDisk
		probing atomic.Bool // see legMachine.probe
	}
}

func mirrorKey(minor int) string { return fmt.Sprint(api.KeyMirrors, minor) }

// readMirrors returns the records of all mirrors, indexed by minor number minus firstMinor.
func readMirrors(view registry.View) (all [maxMirrors]mirror.Record, err error) {
	entries, _, err := view.List(api.KeyMirrors, maxMirrors, "")
	if err != nil || len(entries) == 0 {
		return all, err
	}
	disks, _, err := catalog.ReadMounts(view)
	if err != nil {
		return all, err
	}
	for _, e := range entries {
		m := mirror.Record{Revision: e.Mod}
		if json.Unmarshal(e.Value, &m.Mirror) != nil || !isMirror(m.Minor) {
			return all, fmt.Errorf("registry key %s: invalid mirror record", e.Key)
		}
		if table := catalog.ReadTable(view, m.Dir); table.Kind == api.StorageMirror {
			m.Table = table
		}
		m.Served = slices.ContainsFunc(disks, func(o api.MountInfo) bool {
			return o.Dir == m.Dir && o.Shared.Mirrored()
		})
		all[m.Minor-firstMinor] = m
	}
	return all, nil
}

func isMirror(minor int) bool { return minor >= firstMinor && minor < firstMinor+maxMirrors }

// mirrorAt returns the record for dir. If dir is empty, it returns a free record in which only Minor is set.
func mirrorAt(view registry.View, dir string) (mirror.Record, error) {
	all, err := readMirrors(view)
	for i, m := range all {
		if m.Minor = firstMinor + i; m.Dir == dir || err != nil {
			return m, err
		}
	}
	return mirror.Record{}, errno.New(errno.NotFound, "", 0, "the cluster has no such mirror")
}

// run keeps the records in line with the tables, and runs this node's legs, until ctx ends. Each leg has its own
// goroutine, so that an operation blocked on a suspended leg cannot delay its recovery.
func (ms *mirrorSet) run(ctx context.Context) {
	ms.catalog.AwaitCurrent(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	var running [maxMirrors]bool
	blocked := ms.container // a container has no tunnel
	up := activeLegs()      // left by an earlier daemon
	watchUntilHandover(ctx, ms.catalog, pollInterval, func(ctx context.Context) error {
		view := ms.cluster.Registry().Stale()
		all, err := readMirrors(view)
		if err == nil {
			err = ms.applyTables(ctx, view, all[:])
		}
		for i, m := range all {
			if m.Dir != "" && !blocked && err == nil {
				err = ms.blockUserAccess()
				blocked = err == nil
			}
			own, _ := m.Of(ms.cluster.Self())
			if !running[i] && (own != nil || up[drbd.Device(firstMinor+i)].IsUp()) {
				running[i] = true
				wg.Go(func() { ms.runLeg(ctx, firstMinor+i) })
				wg.Go(func() { legMachine{ms, drbd.Device(firstMinor + i)}.watchDisk(ctx) })
			}
		}
		if err != nil {
			err = fmt.Errorf("apply the [[storage]] tables of mirrors: %w", err)
		}
		ms.problems.set("tables", err, "ssi retries automatically")
		return err
	})
}

// applyTables creates the records of new mirrors whose first server is this node. The node that publishes the tables
// also deletes the records of unmounted mirrors that have no table.
func (ms *mirrorSet) applyTables(ctx context.Context, view registry.View, all []mirror.Record) (err error) {
	root, _ := catalog.ReadRoot(view) // the enforcer reports errors
	for _, table := range root.Storage {
		if table.Kind == api.StorageMirror && table.Servers[0] == ms.cluster.Self() {
			err = errors.Join(err, ms.createRecord(ctx, table))
		}
	}
	disks, _, _ := catalog.ReadMounts(view) // readMirrors has checked for errors
	for _, m := range all {
		configured := slices.ContainsFunc(catalog.Tables(ms.tables), func(t api.Storage) bool {
			return t.Dir == m.Dir && t.Kind == api.StorageMirror
		})
		if root.Node == ms.cluster.Self() && m.Dir != m.Table.Dir && !configured && !catalog.HasDir(disks, m.Dir) {
			_, deleteErr := ms.catalog.Swap(ctx, mirrorKey(m.Minor), m.Revision, registry.DeleteOp(mirrorKey(m.Minor)))
			err = errors.Join(err, deleteErr)
		}
	}
	return err
}

// createRecord writes the record for a table, unless it exists.
func (ms *mirrorSet) createRecord(ctx context.Context, table api.Storage) error {
	ms.writeMu.Lock()
	defer ms.writeMu.Unlock()
	view := ms.cluster.Registry().Stale()
	if _, err := mirrorAt(view, table.Dir); !errno.Is(err, errno.NotFound) {
		return err
	}
	m, err := mirrorAt(view, "")
	if err != nil {
		return fmt.Errorf("%s: the limit of %d mirrors is reached; unmount mirrors that have no [[storage]] table",
			table.Dir, maxMirrors)
	}
	if _, err = view.Get(keyMirrorSecret); err != nil {
		_, err = ms.catalog.Swap(ctx, keyMirrorSecret, 0, registry.PutOp(keyMirrorSecret, []byte(rand.Text()), 0))
	}
	if err == nil {
		_, err = legMachine{set: ms}.Write(ctx, mirror.Record{Mirror: mirror.First(table, m.Minor)})
	}
	return err
}

// runLeg steps a leg whenever its state, the registry or the membership changes, and every pollInterval, until ctx
// ends.
func (ms *mirrorSet) runLeg(ctx context.Context, minor int) {
	type snapshot struct {
		state    drbd.State
		revision uint64
		members  *member.View
		period   time.Time
	}
	var last snapshot
	watchUntilHandover(ctx, ms.catalog, legPollInterval, func(ctx context.Context) error {
		state, _ := drbd.Device(minor).State()      // Leg.Step reports errors
		state.OutOfSync, state.DiskInUse = 0, false // these change with every request
		now := snapshot{state, ms.cluster.Revision().Load(), ms.cluster.Members().Load(),
			time.Now().Truncate(pollInterval)}
		if now == last {
			return nil
		}
		last = now
		err := ms.withLeg(minor, func(l *mirror.Leg) error { return l.Step(ctx) })
		if errno.Is(err, errno.Exists) { // a conflicting write triggers another step
			return nil
		}
		m, _ := legMachine{ms, drbd.Device(minor)}.Read() // Leg.Step has checked for errors
		switch name := mirrorKey(minor); {
		case err != nil && !errors.Is(err, mirror.ErrStalled): // watchDisk reports that
			ms.problems.set(name, fmt.Errorf("the mirror of %s: %w", m.Dir, err), "ssi retries automatically")
		case state.FlushFailed:
			ms.problems.set(name, fmt.Errorf("the mirror of %s: this node's disk has failed to flush its cache, "+
				"so it may lose writes in a power cut", m.Dir), "see `dmesg`, and replace the disk")
		case m.Primary == ms.cluster.Self() && m.Outdated != 0:
			ms.problems.set(name, fmt.Errorf("the mirror of %s has one good leg: %s", m.Dir, m.Health()),
				"no other node can take it over until both legs are in sync")
		default:
			ms.problems.set(name, nil, "")
		}
		return err
	})
}

// withLeg calls f with exclusive access to a leg.
func (ms *mirrorSet) withLeg(minor int, f func(*mirror.Leg) error) error {
	held := &ms.legs[minor-firstMinor]
	held.Lock()
	defer held.Unlock()
	if held.leg == nil {
		held.leg = mirror.New(ms.cluster.Self(), legMachine{ms, drbd.Device(minor)})
	}
	return f(held.leg)
}

// activeLegs returns the states of this node's legs that are up.
func activeLegs() map[drbd.Device]drbd.State {
	up, _ := drbd.States() // Leg.Step reports errors
	maps.DeleteFunc(up, func(d drbd.Device, _ drbd.State) bool { return !isMirror(int(d)) || !drbd.Prepared() })
	return up
}

// stopLegs calls unmount and takes the legs down. It is called at shutdown, after their servers have stopped. It needs
// no quorum, since all machines may be shutting down. A primary that becomes suspended is aborted, because unmount
// would otherwise hang.
func (ms *mirrorSet) stopLegs(ctx context.Context, unmount func()) {
	end := func(d drbd.Device, how func(context.Context) error) {
		err := mirror.ErrStalled
		if !(legMachine{ms, d}).Stalled() {
			err = ms.withLeg(int(d), func(*mirror.Leg) error { return how(ctx) })
		}
		if err != nil {
			ms.log.Warn("cannot stop a mirror leg", "op", "mirror", "err", err)
		}
	}
	unmounting, unmounted := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for range retry.Until(unmounting, legPollInterval, legPollInterval) {
			for d, s := range activeLegs() {
				if s.Primary && s.Suspended {
					end(d, legMachine{ms, d}.abort)
				}
			}
		}
	})
	unmount()
	unmounted()
	wg.Wait()
	for d := range activeLegs() {
		end(d, d.Leave)
	}
}
