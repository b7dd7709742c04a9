package mirror

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"ssi/cfs/drbd"
	"ssi/internal/api"
	"ssi/internal/id"
)

// world is two nodes and the registry.
type world struct {
	t        *testing.T
	seed     uint64
	random   *rand.Rand
	faulty   bool
	hangs    bool // the faults include hung disks
	relapses bool // and disks that fail at the end of their resync
	clock    time.Time
	log      []Record // by their revisions
	late     []Record
	nodes    [2]*node

	tenure       uint32
	acknowledged int // the last write that DRBD has completed
	confirmed    int // the last one that a server has reported as durable
	changes      int // of the primary
}

type death struct{}

func newWorld(t *testing.T, seed uint64) *world {
	table := api.Storage{Dir: "/d", Servers: []id.Node{1, 2}, Devices: []string{"/dev/a", "/dev/b"}}
	w := &world{t: t, seed: seed, random: rand.New(rand.NewPCG(seed, 0)), tenure: 1,
		log: []Record{{Mirror: First(table, 0), Table: table}}}
	for i := range w.nodes {
		n := &node{world: w, self: table.Servers[i], disk: drbd.Disk{Room: minSize}}
		n.leg, w.nodes[i] = New(n.self, n), n
	}
	w.nodes[0].other, w.nodes[1].other = w.nodes[1], w.nodes[0]
	return w
}

func (w *world) chance(in int) bool { return w.faulty && w.random.IntN(in) == 0 }
func (w *world) last() *Record      { return &w.log[len(w.log)-1] }

func (w *world) commit(r Record) bool {
	if r.Revision != w.last().Revision {
		return false
	} else if r.Primary != w.last().Primary {
		w.changes++
	}
	r.Revision++
	w.log = append(w.log, r)
	w.checkConfirmed()
	return true
}

func (n *node) pause() error {
	for n.chance(2) {
		n.happen()
	}
	if n.chance(150) {
		panic(death{})
	} else if n.chance(150) {
		return errors.New("a fault")
	}
	return nil
}

// happen lets the kernels and one daemon do something.
func (w *world) happen() {
	w.clock = w.clock.Add(againTime / 5)
	if len(w.late) > 0 && w.random.IntN(8) == 0 {
		w.commit(w.late[0])
		w.late = w.late[1:]
	}
	n := w.nodes[w.random.IntN(2)]
	if n.meet(); w.chance(25) {
		n.part()
	}
	if n.Stalled() || w.hangs && w.chance(60) { // a hang may also begin and end within one action
		n.abandon()
	}
	if n.acknowledge(); n.acting || n.off {
		return
	}
	quiet := w.last().Outdated == 0 && !n.other.acting && len(w.late) == 0
	if n.state().InSync() && (quiet && w.chance(20) || w.relapses && w.last().Outdated == n.self && w.chance(10)) {
		n.breakDisk()
	}
	if w.hangs && (w.chance(40) || n.hung && w.chance(5)) {
		n.hung, n.noticed = !n.hung, true
	}
	n.acting = true
	defer func() {
		n.acting = false
		if p := recover(); p == (death{}) {
			if n.leg = New(n.self, n); w.chance(2) { // with its machine
				n.reset()
				n.mark = NoMark
			}
		} else if p != nil {
			panic(p)
		}
	}()
	switch {
	case w.chance(8):
		_ = n.take(false)
	case w.chance(8):
		_ = n.leg.Yield(w.t.Context())
	default:
		_ = n.leg.Step(w.t.Context())
	}
}

// abandon runs beside the node's Leg.
func (n *node) abandon() {
	if n.abandoning {
		return
	}
	n.abandoning = true
	defer func() {
		n.abandoning = false
		if p := recover(); p != nil && p != (death{}) {
			panic(p)
		}
	}()
	_ = Abandon(n.t.Context(), n.self, n)
}

func (n *node) take(force bool) error {
	n.tenure++
	return n.leg.Take(n.t.Context(), n.tenure, force)
}

func (w *world) run(steps int) {
	for range steps {
		w.happen()
	}
}

// whole fails unless the legs get in sync, and returns the primary.
func (w *world) whole() *node {
	w.t.Helper()
	w.run(150)
	n := w.nodes[w.last().Primary-1]
	if w.last().Health() != "in sync" || !n.state().InSync() || !n.acknowledge() || w.confirmed != w.acknowledged {
		w.t.Fatalf("seed %d: %+v: the primary is %+v, %+v, %v; the other %+v, %+v, %v", w.seed, w.last(), n.drbd, n.disk,
			n.leg.refusal, n.other.drbd, n.other.disk, n.other.leg.refusal)
	}
	return n
}

func (n *node) powerOff() {
	n.reset()
	n.off, n.leg, n.mark = true, New(n.self, n), NoMark
}

// Whatever fails, dies or stands still, and whoever takes the mirror whenever, no write is lost that was acknowledged.
// When the faults are over the legs get in sync, and the primary may die.
func TestSimulation(t *testing.T) {
	changes, doubted := 0, 0
	for seed := range uint64(5000) {
		w := newWorld(t, seed)
		w.faulty, w.hangs, w.relapses, w.last().Served = true, seed >= 2500 && seed < 4000, seed >= 4000, seed%4 != 0
		w.run(200)
		w.nodes[0].hung, w.nodes[1].hung = false, false
		w.faulty, w.late, w.last().Served = false, nil, false
		// A kernel that begins two generations while its daemon stands still forgets the one of the record. After a
		// power cut its leg is taken for stale, and force must lose nothing.
		for _, n := range w.nodes {
			if !n.drbd.IsUp() && w.last().Outdated == n.other.self && !slices.Contains(n.disk.Generations[:], w.last().Generation) {
				if !w.relapses { // each of these begins a generation
					doubted++
				}
				w.run(20)
				_ = n.take(true)
			}
		}
		n := w.whole()
		n.powerOff()
		if err := n.other.take(false); err != nil || !n.other.acknowledge() {
			t.Fatalf("seed %d: the secondary does not take over: %v", seed, err)
		}
		changes += w.changes
	}
	if changes < 12000 || doubted > 40 {
		t.Errorf("the primary has changed %d times, and was doubted %d times", changes, doubted)
	}
}

func says(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("%v; want %q", err, text)
	}
}

// The other leg continues alone while a disk hangs, and the legs get in sync afterwards.
func TestHungDisk(t *testing.T) {
	for seed := range uint64(100) {
		w := newWorld(t, seed)
		w.whole()
		n := w.nodes[seed%2]
		n.hung, n.noticed = true, true
		if w.run(50); !n.other.acknowledge() || n.other.drbd.Connection != drbd.StandAlone {
			t.Fatalf("seed %d: node %d does not continue alone: %+v", seed, n.other.self, w.last())
		}
		says(t, Abandon(t.Context(), n.other.self, n.other), "programs wait")
		n.leg, n.noticed = New(n.self, n), false // the daemon restarts
		w.run(20)
		says(t, n.take(false), "does not respond")
		n.hung = false
		w.whole()
	}
}

func TestMoveKeepsBothLegs(t *testing.T) {
	w := newWorld(t, 0)
	n := w.whole()
	if err := errors.Join(n.leg.Yield(t.Context()), n.other.leg.Take(t.Context(), 3, false)); err != nil ||
		w.last().Outdated != 0 || !n.other.acknowledge() || n.write != w.acknowledged {
		t.Fatalf("%v: %+v", err, w.last())
	}
	says(t, n.leg.Take(t.Context(), 2, false), "node 2 has already taken over")
}

// An outdated leg is promoted by force only, and the better one is not overwritten when it comes back after all.
func TestForce(t *testing.T) {
	w := newWorld(t, 0)
	good := w.whole()
	stale := good.other
	stale.powerOff()
	w.run(20)
	stale.off = false
	says(t, stale.take(true), "the node's leg is not in sync")
	good.powerOff()
	w.run(20)
	says(t, stale.take(false), "programs wait for the leg on node 1")

	had := good.write
	w.acknowledged = stale.write
	if err := stale.take(true); err != nil || !stale.acknowledge() {
		t.Fatalf("by force: %v", err)
	}
	good.off = false
	w.run(50)
	if says(t, good.leg.Step(t.Context()), "split brain"); good.write != had || good.drbd.IsUp() {
		t.Errorf("it has write %d of %d, and is %+v", good.write, had, good.drbd)
	}
	good.disk = drbd.Disk{Room: minSize}
	w.whole()
}

// A node that the table names in place of the secondary gets its leg, but not on the disk of an old one.
func TestThirdNode(t *testing.T) {
	w := newWorld(t, 0)
	n := w.whole().other
	w.last().Table.Servers = []id.Node{1, 3}
	if w.run(50); n.drbd.IsUp() || w.last().Outdated != 3 {
		t.Fatalf("node 2 is %+v: %+v", n.drbd, w.last())
	}
	n.self, n.leg = 3, New(3, n)
	says(t, n.leg.Step(t.Context()), "or a replaced leg")
	n.disk = drbd.Disk{Room: minSize}
	w.whole()
}

func TestProgress(t *testing.T) {
	w := newWorld(t, 0)
	n := w.whole()
	w.last().Outdated, n.drbd.Connection, n.drbd.OutOfSync = 2, drbd.SyncSource, minSize/4
	n.mark = PeerOutdated
	if err := n.leg.Step(t.Context()); err != nil || w.last().Health() != "resync of node 2 at 75%" {
		t.Errorf("%v: %s", err, w.last().Health())
	}
}
