package cfs

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ssi/cfs/reserve"
	"ssi/cfs/reserve/reservetest"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

const simulatedKeys = reserve.Keys(7 << 32)

// heirNode is a moveNode whose disk has reservations. While there are faults, any node may be taken for dead at any
// moment, also between two of its commands, and goes on all the same.
type heirNode struct {
	*moveNode
	unit    *reservetest.Unit
	all     *[]*heirNode
	off     bool // for good
	blind   bool // it lives, and has lost its way to the disk for good
	mounts  *int // counts those of all nodes
	mountOf int  // which of these it has
}

func (n *heirNode) writes() bool { return n.mounted && n.unit.Writes(int(n.mover.self)) }

// check fails if a node can write by a mount that is not the last one.
func (n *heirNode) check() {
	for _, o := range *n.all {
		if o.writes() && o.mountOf != *n.mounts {
			n.t.Fatalf("seed %d: node %d can write by mount %d of %d: %+v", n.seed, o.mover.self, o.mountOf, *n.mounts, n.last())
		}
	}
}

func (n *heirNode) Do(c reserve.Command) error {
	if err := n.pause(); err != nil {
		return err
	}
	if n.blind {
		return errors.New("no path")
	}
	err := n.unit.Do(int(n.mover.self), c)
	n.check()
	return errors.Join(err, n.pause())
}

func (n *heirNode) alive(o id.Node) bool { return !(*n.all)[o-1].off && !n.chance(3) }

func (n *heirNode) servers(api.MountInfo) []id.Node { return []id.Node{1, 2, 3} }

func (n *heirNode) holds(api.MountInfo, id.Node) bool { return true }

func (n *heirNode) claim(context.Context, api.MountInfo) error { return simulatedKeys.Claim(n) }

func (n *heirNode) describe(context.Context, api.MountInfo) (api.SharedDisk, error) {
	return api.SharedDisk{UUID: "u"}, n.pause()
}

func (n *heirNode) fence(_ context.Context, info api.MountInfo, _ string) error {
	return simulatedKeys.Take(n, info.Shared.Since, info.Shared.Tenure)
}

func (n *heirNode) serve(context.Context, api.MountInfo, string) error {
	if err := n.pause(); err != nil {
		return err
	}
	if !n.mounted {
		if !n.unit.Writes(int(n.mover.self)) {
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

// Whoever is wrongly taken for dead at whatever step, only the last mount of a disk can write. When the faults are over
// and its server is switched off or loses the disk, another one has it.
func TestTakeoverSimulation(t *testing.T) {
	tenures := uint32(0)
	for seed := range uint64(2000) {
		w := &moveWorld{t: t, seed: seed, random: rand.New(rand.NewPCG(seed, 1)),
			log: []api.MountInfo{{Node: 1, Shared: api.SharedDisk{UUID: "u"}}}}
		var all []*heirNode
		unit, mounts := &reservetest.Unit{}, 0
		for self := id.Node(1); self <= 3; self++ {
			n := &heirNode{moveNode: &moveNode{moveWorld: w, mounted: self == 1, planned: self == 1}, unit: unit, all: &all, mounts: &mounts}
			n.mover = newMover(self, n, func() time.Time { return w.clock })
			w.nodes, all = append(w.nodes, n.moveNode), append(all, n)
		}
		w.asks = func() bool { return w.last().Shared.Reserved() }
		for i := range 600 {
			if w.faulty = i < 250; i == 400 {
				victim := all[w.last().Node-1]
				if seed%2 == 0 {
					victim.off, victim.acting = true, true
				} else {
					victim.blind, victim.planned = true, false
				}
			}
			w.happen()
		}
		end := w.last()
		server := all[end.Node-1]
		if server.off || server.blind || !server.planned || !server.writes() || end.Move.Step != "" || unit.Holder() != int(end.Node) {
			t.Fatalf("seed %d: it ends with %+v, held by node %d: %+v", seed, end, unit.Holder(), server.moveNode)
		}
		tenures += end.Shared.Tenure
	}
	if tenures < 20000 {
		t.Errorf("only %d tenures were begun", tenures)
	}
}

func TestUnitOfADevice(t *testing.T) {
	sys := t.TempDir()
	for path, text := range map[string]string{
		"sda/device/wwid": "naa.1\n", "sda/sda1/partition": "1", "sdb/sdb1/partition": "1", "sdb/sdb2/partition": "2",
		"nvme0n1/wwid": "eui.2\n", "dm-0/slaves/sdc/device/wwid": "t10.A   B\n", "loop0/size": "1",
	} {
		testkit.Must(t, os.MkdirAll(filepath.Dir(filepath.Join(sys, path)), 0o700))
		testkit.Must(t, os.WriteFile(filepath.Join(sys, path), []byte(text), 0o600))
	}
	for dir, want := range map[string]string{"sda": "/dev/x naa.1", "sda/sda1": "/dev/sda naa.1", "nvme0n1": "/dev/x eui.2",
		"dm-0": "/dev/x t10.A B", "loop0": "/dev/x ", "sdb/sdb2": "/dev/sdb has other partitions"} {
		unit, serial, err := unitAt(filepath.Join(sys, dir), "/dev/x")
		if got := unit + " " + serial; err == nil && got != want || err != nil && !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%s: %q, %v; want %q", dir, got, err, want)
		}
	}
}
