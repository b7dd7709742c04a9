package cfs

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"ssi/cfs/drbd"
	"ssi/cfs/mirror"
	"ssi/cluster/member"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/retry"
)

const (
	// Each mirror has a minor of DRBD and a TCP port, from these on. Only root can listen there, and IANA has not
	// assigned them.
	firstMinor, firstPort, maxMirrors = 100, 288, 20

	// keyMirrorSecret has that by which legs know each other.
	keyMirrorSecret = "/sys/secret/mirror" //nolint:gosec // the name of a key

	// legTime is how often a node looks at a leg that it has. So long may a primary be suspended unnoticed.
	legTime = 200 * time.Millisecond
)

func mirrorKey(minor int) string { return fmt.Sprint(api.KeyMirrors, minor) }

// mirrorsIn is the records of all mirrors, by their minors from firstMinor on.
func mirrorsIn(view registry.View) (all [maxMirrors]mirror.Record, err error) {
	entries, _, err := view.List(api.KeyMirrors, maxMirrors, "")
	if err != nil || len(entries) == 0 {
		return all, err
	}
	mounts, _, err := mountsIn(view)
	if err != nil {
		return all, err
	}
	for _, e := range entries {
		m := mirror.Record{Revision: e.Mod}
		if json.Unmarshal(e.Value, &m.Mirror) != nil || !isMirror(m.Minor) {
			return all, fmt.Errorf("registry key %s: it is no mirror", e.Key)
		}
		if table := tableIn(view, m.Dir); table.Kind == api.StorageMirror {
			m.Table = table
		}
		m.Served = slices.ContainsFunc(mounts, func(o api.MountInfo) bool {
			return o.Dir == m.Dir && o.Shared.Mirrored()
		})
		all[m.Minor-firstMinor] = m
	}
	return all, nil
}

func isMirror(minor int) bool { return minor >= firstMinor && minor < firstMinor+maxMirrors }

// mirrorAt is the record for a directory; for "" one that is free, of which only the minor is set.
func mirrorAt(view registry.View, dir string) (mirror.Record, error) {
	all, err := mirrorsIn(view)
	for i, m := range all {
		if m.Minor = firstMinor + i; m.Dir == dir || err != nil {
			return m, err
		}
	}
	return mirror.Record{}, errno.New(errno.NotFound, "", 0, "the cluster has no such mirror")
}

// tendMirrors has the mirrors follow their tables, and tends the legs of this node, until ctx ends. Each leg has a
// goroutine: nothing that waits for one that is suspended must hold that up.
func (r *Root) tendMirrors(ctx context.Context) {
	r.awaitRegistry(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	var tended [maxMirrors]bool
	barred := r.Container // which has no tunnel
	up := ownLegs()       // of an earlier daemon
	r.tend(ctx, lookTime, func(ctx context.Context) error {
		view := r.Cluster.Registry().Stale()
		all, err := mirrorsIn(view)
		if err == nil {
			err = r.followTables(ctx, view, all[:])
		}
		for i, m := range all {
			if m.Dir != "" && !barred && err == nil {
				err = r.barUsers()
				barred = err == nil
			}
			own, _ := m.Of(r.Cluster.Self())
			if !tended[i] && (own != nil || up[drbd.Device(firstMinor+i)].IsUp()) {
				tended[i] = true
				wg.Go(func() { r.tendLeg(ctx, firstMinor+i) })
			}
		}
		if err != nil {
			err = fmt.Errorf("the tables of mirrors: %w", err)
		}
		r.tellStorage("tables", err, "it is tried again")
		return err
	})
}

// followTables records the new mirrors of which this node is the first server. The node that has the tables forgets
// those that have none, and are not mounted.
func (r *Root) followTables(ctx context.Context, view registry.View, all []mirror.Record) (err error) {
	root, _ := placeIn(view) // enforce says what is wrong with it
	for _, table := range root.Storage {
		if table.Kind == api.StorageMirror && table.Servers[0] == r.Cluster.Self() {
			err = errors.Join(err, r.recordMirror(ctx, table))
		}
	}
	mounts, _, _ := mountsIn(view) // mirrorsIn has read them
	for _, m := range all {
		untold := slices.ContainsFunc(storageOf(r.Storage), func(t api.Storage) bool {
			return t.Dir == m.Dir && t.Kind == api.StorageMirror
		})
		if root.Node == r.Cluster.Self() && m.Dir != m.Table.Dir && !untold && !contains(mounts, m.Dir) {
			_, wrong := r.swap(ctx, mirrorKey(m.Minor), m.Revision, registry.DeleteOp(mirrorKey(m.Minor)))
			err = errors.Join(err, wrong)
		}
	}
	return err
}

// recordMirror writes the record of a table, if that has none.
func (r *Root) recordMirror(ctx context.Context, table api.Storage) error {
	r.storing.writing.Lock()
	defer r.storing.writing.Unlock()
	view := r.Cluster.Registry().Stale()
	if _, err := mirrorAt(view, table.Dir); !errno.Is(err, errno.NotFound) {
		return err
	}
	m, err := mirrorAt(view, "")
	if err != nil {
		return fmt.Errorf("%s: there are %d mirrors already; unmount those without a table", table.Dir, maxMirrors)
	}
	if _, err = view.Get(keyMirrorSecret); err != nil {
		_, err = r.swap(ctx, keyMirrorSecret, 0, registry.PutOp(keyMirrorSecret, []byte(rand.Text()), 0))
	}
	if err == nil {
		_, err = legMachine{r: r}.Write(ctx, mirror.Record{Mirror: mirror.First(table, m.Minor)})
	}
	return err
}

// tendLeg takes the steps of one when there is news, and each lookTime, until ctx ends.
func (r *Root) tendLeg(ctx context.Context, minor int) {
	type sight struct {
		state    drbd.State
		revision uint64
		members  *member.View
		period   time.Time
	}
	var last sight
	r.tend(ctx, legTime, func(ctx context.Context) error {
		state, _ := drbd.Device(minor).State() // the step says what is wrong
		state.OutOfSync = 0                    // is no news
		now := sight{state, r.Cluster.Revision().Load(), r.Cluster.Members().Load(), time.Now().Truncate(lookTime)}
		if now == last {
			return nil
		}
		last = now
		err := r.withLeg(minor, func(l *mirror.Leg) error { return l.Step(ctx) })
		if errno.Is(err, errno.Exists) { // there is news
			return nil
		}
		m, _ := legMachine{r, drbd.Device(minor)}.Read() // the step has read it
		switch name := mirrorKey(minor); {
		case err != nil:
			r.tellStorage(name, fmt.Errorf("the mirror of %s: %w", m.Dir, err), "it is tried again")
		case m.Primary == r.Cluster.Self() && m.Outdated != 0:
			r.tellStorage(name, fmt.Errorf("the mirror of %s has one good leg: %s", m.Dir, m.Health()),
				"no other node can take it over until both are in sync")
		default:
			r.tellStorage(name, nil, "")
		}
		return err
	})
}

// withLeg calls f with a leg that nobody else uses meanwhile.
func (r *Root) withLeg(minor int, f func(*mirror.Leg) error) error {
	held := &r.storing.legs[minor-firstMinor]
	held.Lock()
	defer held.Unlock()
	if held.leg == nil {
		held.leg = mirror.New(r.Cluster.Self(), legMachine{r, drbd.Device(minor)})
	}
	return f(held.leg)
}

// ownLegs is how those are that are up.
func ownLegs() map[drbd.Device]drbd.State {
	up, _ := drbd.States() // the step of a leg says what is wrong
	maps.DeleteFunc(up, func(d drbd.Device, _ drbd.State) bool { return !isMirror(int(d)) || !drbd.Prepared() })
	return up
}

// dropLegs calls unmount and takes the legs down, for a machine that ends: their servers have ended. It needs no
// quorum, which is gone when all machines end. A primary that is suspended meanwhile is aborted, or it would hang.
func (r *Root) dropLegs(ctx context.Context, unmount func()) {
	end := func(d drbd.Device, how func(context.Context) error) {
		if err := r.withLeg(int(d), func(*mirror.Leg) error { return how(ctx) }); err != nil {
			r.Log.Warn("a leg of a mirror stays up", "op", "mirror", "err", err)
		}
	}
	unmounting, unmounted := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for range retry.Until(unmounting, legTime, legTime) {
			for d, s := range ownLegs() {
				if s.Primary && s.Suspended {
					end(d, d.Abort)
				}
			}
		}
	})
	unmount()
	unmounted()
	wg.Wait()
	for d := range ownLegs() {
		end(d, d.Leave)
	}
}
