package storage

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

// takeoverNode is a moveNode whose disk has reservations. While faults are enabled, any node may be declared dead at
// any time, even between two commands, and keeps running.
type takeoverNode struct {
	*moveNode
	unit    *reservetest.Unit
	all     *[]*takeoverNode
	off     bool // permanently powered off
	blind   bool // alive, but permanently cut off from the disk
	mounts  *int // number of mounts by all nodes
	mountOf int  // sequence number of this node's mount
}

func (n *takeoverNode) writes() bool { return n.mounted && n.unit.Writes(int(n.mover.self)) }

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
	err := n.unit.Do(int(n.mover.self), c)
	n.check()
	return errors.Join(err, n.pause())
}

func (n *takeoverNode) alive(o id.Node) bool { return !(*n.all)[o-1].off && !n.chance(3) }

func (n *takeoverNode) servers(api.MountInfo) []id.Node { return []id.Node{1, 2, 3} }

func (n *takeoverNode) hasData(api.MountInfo, id.Node) bool { return true }

func (n *takeoverNode) claim(context.Context, api.MountInfo) error { return simulatedKeys.Claim(n) }

func (n *takeoverNode) describe(context.Context, api.MountInfo) (api.SharedDisk, error) {
	return api.SharedDisk{UUID: "u"}, n.pause()
}

func (n *takeoverNode) fence(_ context.Context, info api.MountInfo, _ string) error {
	return simulatedKeys.Take(n, info.Shared.Since, info.Shared.Tenure)
}

func (n *takeoverNode) serve(context.Context, api.MountInfo, string) error {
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

// Only the latest mount of a disk can write, even if nodes are wrongly declared dead. Once the faults stop, another
// node takes over from a server that is powered off or loses the disk.
func TestTakeoverSimulation(t *testing.T) {
	epochs := uint32(0)
	for seed := range uint64(2000) {
		w := &simulation{t: t, seed: seed, random: rand.New(rand.NewPCG(seed, 1)),
			log: []api.MountInfo{{Node: 1, Shared: api.SharedDisk{UUID: "u"}}}}
		var all []*takeoverNode
		unit, mounts := &reservetest.Unit{}, 0
		for self := id.Node(1); self <= 3; self++ {
			n := &takeoverNode{moveNode: &moveNode{simulation: w, mounted: self == 1, planned: self == 1}, unit: unit, all: &all, mounts: &mounts}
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
