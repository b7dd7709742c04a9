package storage

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"ssi/cfs/reserve"
	"ssi/cfs/reserve/reservetest"
	"ssi/internal/api"
	"ssi/internal/id"
)

const simulatedKeys = reserve.Keys(7 << 32)

// takeoverNode is a moveNode whose disk has reservations. While faults are enabled, any node may be declared dead at
// any time, even between two commands, and keeps running.
type takeoverNode struct {
	*moveNode
	unit    *reservetest.Unit
	all     *[]*takeoverNode
	host    int  // the machine as which the disk knows it
	off     bool // permanently powered off
	blind   bool // alive, but permanently cut off from the disk
	mounts  *int // number of mounts by all nodes
	mountOf int  // sequence number of this node's mount
}

func (n *takeoverNode) writes() bool { return n.mounted && n.unit.Writes(n.host) }

// check fails the test if a node can write through a mount other than the latest.
func (n *takeoverNode) check() {
	for _, o := range *n.all {
		if o.writes() && o.mountOf != *n.mounts {
			n.t.Fatalf("seed %d: node %d can write by mount %d of %d: %+v", n.seed, o.mover.self, o.mountOf, *n.mounts, n.last())
		}
	}
}

func (n *takeoverNode) Do(c reserve.Command) error {
	if err := n.pause(); err != nil {
		return err
	}
	if n.blind {
		return errors.New("no path")
	}
	err := n.unit.Do(n.host, c)
	n.check()
	return errors.Join(err, n.pause())
}

func (n *takeoverNode) alive(o id.Node) bool { return !(*n.all)[o-1].off && !n.chance(3) }

func (n *takeoverNode) servers(api.MountInfo) []id.Node { return []id.Node{1, 2, 3} }

func (n *takeoverNode) hasData(api.MountInfo, id.Node) bool { return true }

func (n *takeoverNode) hasUnregisteredPath(api.MountInfo) bool { return n.chance(10) }

func (n *takeoverNode) claim(context.Context, api.MountInfo) error { return simulatedKeys.Claim(n) }

func (n *takeoverNode) describe(context.Context, api.MountInfo) (api.SharedDisk, error) {
	return api.SharedDisk{UUID: "u"}, n.pause()
}

func (n *takeoverNode) fence(_ context.Context, info api.MountInfo, _ string) error {
	return takeDisk(simulatedKeys, n, info)
}

func (n *takeoverNode) serve(context.Context, api.MountInfo, string) error {
	if err := n.pause(); err != nil {
		return err
	}
	if !n.mounted {
		if !n.unit.Writes(n.host) {
			return errors.New("the journal cannot be replayed")
		}
		*n.mounts++
		n.mounted, n.mountOf = true, *n.mounts
	}
	n.check()
	if err := n.pause(); err != nil {
		return err
	}
	n.planned = true
	return n.pause()
}

// simulateTakeovers sets up three nodes, which the disk knows as hosts.
func simulateTakeovers(t *testing.T, seed uint64, hosts ...int) (*simulation, []*takeoverNode, *reservetest.Unit) {
	w := &simulation{t: t, seed: seed, random: rand.New(rand.NewPCG(seed, 1)),
		log: []api.MountInfo{{Node: 1, Shared: api.SharedDisk{UUID: "u"}}}}
	var all []*takeoverNode
	unit, mounts := &reservetest.Unit{}, 0
	for self := id.Node(1); self <= 3; self++ {
		n := &takeoverNode{moveNode: &moveNode{simulation: w, mounted: self == 1, planned: self == 1}, unit: unit, all: &all, mounts: &mounts,
			host: hosts[self-1]}
		n.mover = newMover(self, n, func() time.Time { return w.clock })
		w.nodes, all = append(w.nodes, n.moveNode), append(all, n)
	}
	w.asks = func() bool { return w.last().Shared.Reserved() }
	return w, all, unit
}

// Nodes that the disk cannot tell apart do not take it from each other. Its server still can after a reboot.
func TestTakeoverWithOneIdentity(t *testing.T) {
	for seed := range uint64(50) {
		w, all, _ := simulateTakeovers(t, seed, 1, 1, 1)
		w.asks = func() bool { return false }
		run := func() {
			for range 200 {
				w.step()
			}
		}
		run()
		for round := range 2 {
			all[0].off, all[0].acting = true, true
			if run(); *all[0].mounts != round || !strings.Contains(w.last().Move.Error, "the same iSCSI name or NVMe host ID") {
				t.Fatalf("seed %d: %d mounts, and %+v", seed, *all[0].mounts, w.last())
			}
			all[0].off, all[0].acting, all[0].mounted, all[0].planned = false, false, false, false
			if run(); w.last().Node != 1 || !all[0].writes() {
				t.Fatalf("seed %d: the server has returned: %+v", seed, w.last())
			}
		}
	}
}

// Only the latest mount of a disk can write, even if nodes are wrongly declared dead. Once the faults stop, another
// node takes over from a server that is powered off or loses the disk.
func TestTakeoverSimulation(t *testing.T) {
	epochs := uint32(0)
	for seed := range uint64(2000) {
		w, all, unit := simulateTakeovers(t, seed, 1, 2, 3)
		for i := range 600 {
			if w.faulty = i < 250; i == 400 {
				victim := all[w.last().Node-1]
				if seed%2 == 0 {
					victim.off, victim.acting = true, true
				} else {
					victim.blind, victim.planned = true, false
				}
			}
			w.step()
		}
		end := w.last()
		server := all[end.Node-1]
		if server.off || server.blind || !server.planned || !server.writes() || end.Move.Step != "" || unit.Holder() != int(end.Node) {
			t.Fatalf("seed %d: it ends with %+v, held by node %d: %+v", seed, end, unit.Holder(), server.moveNode)
		}
		epochs += end.Shared.Tenure
	}
	if epochs < 20000 {
		t.Errorf("only %d epochs were begun", epochs)
	}
}
