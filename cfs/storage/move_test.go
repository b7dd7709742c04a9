package storage

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"ssi/cluster/member"
	"ssi/internal/api"
	"ssi/internal/id"
)

// simulation models three nodes that reach one disk. Before and after each action of a mover, the other nodes may act,
// and the mover may fail or crash.
type simulation struct {
	t      *testing.T
	seed   uint64
	random *rand.Rand
	faulty bool
	clock  time.Time
	log    []api.MountInfo // all revisions of the registry entry
	late   []lateWrite
	nodes  []*moveNode
	moved  int
	asks   func() bool // reports whether moves may be requested; nil means always
}

type lateWrite struct {
	revision int
	info     api.MountInfo
}

type moveNode struct {
	*simulation
	moverHost        // nil; supplies the methods that only takeovers use
	mover            *mover
	seen             int // index into log
	mounted, planned bool
	acting           bool
}

// standInHost writes to the registry beside a blocked mover.
type standInHost struct {
	moverHost
	w *simulation
}

func (h standInHost) write(_ context.Context, _, now api.MountInfo) error {
	h.w.late = append(h.w.late, lateWrite{len(h.w.log) - 1, now})
	return nil
}

type crash struct{}

func (w *simulation) chance(in int) bool { return w.faulty && w.random.IntN(in) == 0 }

func (w *simulation) last() api.MountInfo { return w.log[len(w.log)-1] }

func (w *simulation) commit(write lateWrite) bool {
	if write.revision != len(w.log)-1 {
		return false
	}
	if write.info.Node != w.last().Node {
		w.moved++
	}
	w.log = append(w.log, write.info)
	return true
}

// step simulates one event.
func (w *simulation) step() {
	w.clock = w.clock.Add(targetTimeout / 10)
	if len(w.late) > 0 && w.random.IntN(3) == 0 {
		w.commit(w.late[0])
		w.late = w.late[1:]
	}
	n := w.nodes[w.random.IntN(len(w.nodes))]
	if next := w.last(); w.chance(4) && next.Move.Step == "" && next.Node != n.mover.self && (w.asks == nil || w.asks()) {
		next.Move = api.DiskMove{From: next.Node, To: n.mover.self, Step: api.MoveAsked}
		w.log = append(w.log, next)
	}
	if n.acting {
		if w.last().Shared.Reserved() && w.chance(10) { // its disk hangs during a step
			standIn := newMover(n.mover.self, standInHost{n.mover.host, w}, n.mover.now)
			_ = standIn.stepBlocked(w.t.Context(), w.last())
		}
		return
	}
	if !w.chance(3) {
		n.seen = len(w.log) - 1
	}
	n.acting = true
	defer func() {
		n.acting = false
		if p := recover(); p == (crash{}) {
			n.mover = newMover(n.mover.self, n.mover.host, n.mover.now)
			n.seen = w.random.IntN(n.seen + 1) // the restarted daemon replays the log
			if w.chance(2) {                   // the whole machine crashed
				n.mounted, n.planned = false, false
			}
		} else if p != nil {
			panic(p)
		}
	}()
	_ = n.mover.step(w.t.Context(), w.log[n.seen])
}

// pause lets other nodes run, and injects faults, between two actions of a node.
func (n *moveNode) pause() error {
	for n.chance(2) {
		n.step()
	}
	if n.chance(15) {
		panic(crash{})
	}
	if n.chance(15) {
		return errors.New("a fault")
	}
	return nil
}

func (n *moveNode) write(_ context.Context, was, now api.MountInfo) error {
	if err := n.pause(); err != nil {
		return err
	}
	if seen := n.log[n.seen]; seen.Node != was.Node || seen.Move != was.Move || seen.Shared != was.Shared {
		return errors.New("it has changed")
	}
	if n.chance(6) {
		n.late = append(n.late, lateWrite{n.seen, now})
		return errors.New("no answer")
	}
	if !n.commit(lateWrite{n.seen, now}) {
		return errors.New("a conflict")
	}
	n.seen++
	return n.pause()
}

func (n *moveNode) servers(api.MountInfo) []id.Node { return nil }

func (n *moveNode) alive(id.Node) bool { return !n.chance(4) }

func (n *moveNode) serves(api.MountInfo) bool { return n.planned }

func (n *moveNode) find(_ context.Context, _ api.MountInfo, unused bool) (string, error) {
	if unused && n.mounted {
		return "", errors.New("in use")
	}
	return "disk", n.pause()
}

func (n *moveNode) serve(context.Context, api.MountInfo, string) error {
	if err := n.pause(); err != nil {
		return err
	}
	for _, o := range n.nodes {
		if o != n && o.mounted {
			n.t.Fatalf("seed %d: nodes %d and %d mount the disk: %+v", n.seed, n.mover.self, o.mover.self, n.last())
		}
	}
	n.mounted = true
	if err := n.pause(); err != nil {
		return err
	}
	n.planned = true
	return n.pause()
}

func (n *moveNode) release(context.Context, api.MountInfo) error {
	if err := n.pause(); err != nil {
		return err
	}
	n.planned = false
	if err := n.pause(); err != nil {
		return err
	}
	n.mounted = false
	return n.pause()
}

// Despite errors and crashes at any step, two nodes never mount the disk, and one serves it once the faults stop.
func TestMoveSimulation(t *testing.T) {
	moved := 0
	for seed := range uint64(1000) {
		w := &simulation{t: t, seed: seed, random: rand.New(rand.NewPCG(seed, 0)), faulty: true,
			log: []api.MountInfo{{Node: 1, Shared: api.SharedDisk{UUID: "u"}}}}
		for self := id.Node(1); self <= 3; self++ {
			n := &moveNode{simulation: w, mounted: self == 1, planned: self == 1}
			n.mover = newMover(self, n, func() time.Time { return w.clock })
			w.nodes = append(w.nodes, n)
		}
		for i := range 400 {
			w.faulty = i < 250
			w.step()
		}
		for _, n := range w.nodes {
			if server := w.last().Node == n.mover.self; w.last().Move.Step != "" || n.planned != server || n.mounted != server {
				t.Fatalf("seed %d: it ends with %+v; node %d: mounted %v, served %v", seed, w.last(), n.mover.self, n.mounted, n.planned)
			}
		}
		moved += w.moved
	}
	if moved < 1000 {
		t.Errorf("only %d moves were made", moved)
	}
}

func TestMoveRefusesNodes(t *testing.T) {
	up, down := member.Node{State: member.Up}, member.Node{State: member.Down}
	plain, shared := api.MountInfo{Node: 2}, api.MountInfo{Node: 2, Shared: api.SharedDisk{UUID: "u"}}
	moving := shared
	moving.Move = api.DiskMove{From: 2, To: 4, Step: api.MoveFree}
	for _, c := range []struct {
		disk           api.MountInfo
		p              api.CFSMoveParams
		server, target member.Node
		says           string
	}{
		{plain, api.CFSMoveParams{Node: 3}, up, up, ""},
		{plain, api.CFSMoveParams{Node: 2}, up, up, "already serves the disk"},
		{plain, api.CFSMoveParams{Node: 3}, up, member.Node{}, "there is no node 3"},
		{plain, api.CFSMoveParams{Node: 3, Force: true}, up, down, "node 3 is DOWN"},
		{plain, api.CFSMoveParams{Node: 3}, up, member.Node{State: member.Up, Info: member.Info{Witness: true}}, "witness"},
		{moving, api.CFSMoveParams{Node: 3, Force: true}, up, up, "moving to node 4"},
		{plain, api.CFSMoveParams{Node: 3, Force: true}, down, up, "no other node can identify"},
		{shared, api.CFSMoveParams{Node: 3}, down, up, "--force"},
		{moving, api.CFSMoveParams{Node: 3, Force: true}, down, up, ""},
		{api.MountInfo{Node: 2, Shared: api.SharedDisk{UUID: "u", Tenure: 1}}, api.CFSMoveParams{Node: 3}, down, up, ""},
	} {
		err := checkNodes(c.disk, c.p, c.server, c.target)
		if (err == nil) != (c.says == "") || err != nil && !strings.Contains(err.Error(), c.says) {
			t.Errorf("%+v, %+v: %v, want %q", c.disk, c.p, err, c.says)
		}
	}
}

func TestBootLine(t *testing.T) {
	info := api.MountInfo{Dir: "/srv/a", Shared: api.SharedDisk{UUID: "12ab"}}
	for text, want := range map[string]int{
		"":                                      0,
		"# a\n/dev/sdb /srv/a ext4 defaults":    2,
		"/dev/sdb /srv/a ext4 x-ssi.node=1":     1,
		"/dev/sdb /srv/a ext4 x-ssi.node=2":     0,
		"/dev/sdb /srv/a ext4 noauto":           0,
		"/dev/sdb /srv/b ext4 defaults":         0,
		"UUID=12AB /srv/b ext4 x-ssi.node=2":    1,
		"/dev/disk/by-uuid/12ab /srv/b ext4 rw": 1,
	} {
		if got := bootLine(text, info, 1); got != want {
			t.Errorf("%q: line %d, want %d", text, got, want)
		}
	}
}
