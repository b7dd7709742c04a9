package mirror

import (
	"context"
	"errors"
	"time"

	"ssi/cfs/drbd"
	"ssi/internal/id"
)

const (
	waiting      = "WFConnection"
	syncTarget   = "SyncTarget"
	consistent   = "Consistent"
	inconsistent = "Inconsistent"
)

// node is a Machine with a model of DRBD 8.4. Before and after each action the world goes on, and it may fail, or die.
type node struct {
	*world
	self  id.Node
	other *node
	leg   *Leg

	seen        int // of the log
	acting, off bool
	abandoning  bool

	missedEnd bool // it still reports a resync that has ended; see drbd.Device.ResendState
	hung      bool // its disk completes no requests
	noticed   bool // its daemon knows that
	paused    bool // it has paused resyncs

	drbd  drbd.State
	disk  drbd.Disk
	write int // the last that the disk has
	mark  Mark

	broken        bool // its disk has failed, and may work again after a power cut
	writeOfBroken int
}

func (n *node) Mark() Mark { return n.mark }

func (n *node) SetMark(mark Mark) error { return n.act(func() error { n.mark = mark; return nil }) }

// breakDisk fails the disk, and replaces it.
func (n *node) breakDisk() {
	n.broken, n.writeOfBroken = true, n.write
	n.drbd.Disk, n.disk, n.write = drbd.Diskless, drbd.Disk{Room: minSize}, 0
	n.other.newGeneration()
}

func (n *node) act(f func() error) error {
	if err := n.pause(); err != nil {
		return err
	}
	return errors.Join(f(), n.pause())
}

// do runs a DRBD command.
func (n *node) do(f func()) error {
	if n.hung {
		n.t.Fatalf("seed %d: node %d sends a command that blocks on its disk", n.seed, n.self)
	}
	return n.act(func() error { f(); return nil })
}

func (n *node) Mute(context.Context) error { return n.pause() }
func (n *node) Stalled() bool              { return n.hung && n.noticed }

func (n *node) Drain(context.Context) error {
	if n.hung {
		return ErrStalled
	}
	return n.pause()
}

func (n *node) Now() time.Time     { return n.clock }
func (n *node) Random() uint64     { return n.random.Uint64() }
func (n *node) Alive(id.Node) bool { return !n.other.off && !n.chance(30) }

func (n *node) Read() (Record, error) {
	if !n.chance(3) {
		n.seen = len(n.log) - 1
	}
	return n.log[n.seen], n.pause()
}

func (n *node) Write(_ context.Context, r Record) (uint64, error) {
	return r.Revision + 1, n.act(func() error {
		if n.chance(8) {
			n.late = append(n.late, r)
			return errors.New("no answer")
		} else if !n.commit(r) {
			return errors.New("a conflict")
		}
		n.seen = len(n.log) - 1
		return nil
	})
}

func (n *node) joined() bool {
	return n.drbd.IsUp() && n.drbd.Connection != drbd.StandAlone && n.drbd.Connection != waiting
}

func (n *node) state() drbd.State {
	s := n.drbd
	if s.Connection == drbd.StandAlone && s.Detached() && !s.Primary {
		return drbd.State{}
	} else if n.joined() {
		s.PeerDisk, s.PeerPrimary = n.other.drbd.Disk, n.other.drbd.Primary
		if s.ResyncPaused = n.paused; n.missedEnd && s.InSync() {
			s.Connection, s.PeerDisk = drbd.SyncSource, inconsistent
		}
	}
	return s
}

func (n *node) State() (s drbd.State, err error) {
	err = n.act(func() error { s = n.state(); return nil })
	return s, err
}

func (n *node) Examine(string) (drbd.Disk, error)          { return n.disk, n.pause() }
func (n *node) Generation(context.Context) (uint64, error) { return n.disk.Generations[0], n.pause() }

func (n *node) Create(_ context.Context, _ string, id uint64) error {
	return n.do(func() { n.disk, n.write, n.broken = drbd.Disk{Room: minSize, ID: id}, 0, false })
}

func (n *node) Up(_ context.Context, _ string, _ int64, trusted bool) error {
	return n.do(func() {
		n.drbd = drbd.State{Connection: drbd.StandAlone, Disk: inconsistent}
		if n.disk.Consistent && trusted {
			n.drbd.Disk = drbd.UpToDate
		} else if n.disk.Consistent {
			n.drbd.Disk = consistent
		}
	})
}

func (n *node) Down(context.Context) error { return n.do(n.reset) }

func (n *node) reset() {
	n.part()
	n.drbd, n.paused = drbd.State{}, false
}

func (n *node) Connect(context.Context, id.Node) error {
	return n.do(func() { n.drbd.Connection = waiting })
}

func (n *node) Disconnect(context.Context) error {
	return n.do(func() { n.part(); n.drbd.Connection = drbd.StandAlone })
}

func (n *node) ResendState(context.Context) error {
	if err := n.do(func() { n.paused, n.other.missedEnd = true, false }); err != nil {
		return err
	}
	return n.do(func() { n.paused = false })
}

func (n *node) Depose(context.Context, string) error {
	return n.do(func() { n.part(); n.drbd.Connection, n.drbd.Disk = drbd.StandAlone, drbd.Diskless })
}

func (n *node) Promote(context.Context) error {
	return n.act(func() error {
		if !n.joined() || n.other.drbd.Primary {
			return errors.New("the peer does not agree")
		}
		n.drbd.Primary = true
		return nil
	})
}

func (n *node) PromoteAlone(context.Context) error {
	return n.do(func() {
		n.drbd.Primary, n.drbd.Disk, n.disk.Consistent = true, drbd.UpToDate, true
		n.newGeneration()
	})
}

func (n *node) Demote(context.Context) error { return n.do(func() { n.drbd.Primary = false }) }
func (n *node) Resume(context.Context) error { return n.do(n.thaw) }

func (n *node) thaw() {
	n.drbd.Suspended = false
	n.newGeneration()
}

func (n *node) newGeneration() {
	if g := &n.disk.Generations; g[1] == 0 {
		g[0], g[1] = n.Random(), g[0]
	}
}

// part cuts the connection.
func (n *node) part() {
	if !n.joined() {
		return
	}
	for _, o := range []*node{n, n.other} {
		o.drbd.Connection, o.missedEnd = waiting, false
		o.drbd.Suspended = o.drbd.Primary && o.other.drbd.Disk != inconsistent
	}
}

// meet is the handshake, in which this node is the source of a resync if there is one; and the end of that.
func (n *node) meet() {
	o := n.other
	same := n.disk.Generations[0] == o.disk.Generations[0]
	switch {
	case n.hung || o.hung:
	case n.drbd.Connection == drbd.SyncSource && !n.paused && !o.paused:
		n.disk.Generations = [4]uint64{n.disk.Generations[0], 0, n.disk.Generations[1]}
		o.disk.Generations, o.disk.Consistent, o.write = n.disk.Generations, true, n.write
		n.drbd.Connection, o.drbd.Connection, o.drbd.Disk = drbd.Connected, drbd.Connected, drbd.UpToDate
		n.missedEnd = n.chance(10)
	case n.drbd.Connection != waiting || o.drbd.Connection != waiting:
	case n.drbd.Disk != drbd.UpToDate || o.drbd.Detached() || o.drbd.Primary || o.disk.Diverged():
	case same && n.drbd.Suspended && o.drbd.Disk == consistent: // "can not thaw IO with an only Consistent peer"
		n.thaw()
		n.acknowledge()
		n.drbd.Suspended = true
	case same:
		n.drbd.Connection, o.drbd.Connection, o.drbd.Disk = drbd.Connected, drbd.Connected, drbd.UpToDate
		n.drbd.Suspended = false
	default:
		n.drbd.Connection, o.drbd.Connection, o.drbd.Disk = drbd.SyncSource, syncTarget, inconsistent
		n.drbd.Suspended, o.disk.Consistent = false, false
	}
}

// acknowledge has a program write, and reports whether the kernel lets it. It fails the test if the disks that take
// the write lack one that was acknowledged before.
func (n *node) acknowledge() (done bool) {
	if !n.drbd.Primary || n.drbd.Suspended || n.hung || n.joined() && n.other.hung {
		return false
	}
	before := n.acknowledged
	for _, o := range []*node{n, n.other} {
		if o.drbd.Disk != drbd.UpToDate || o != n && !n.joined() {
			continue
		}
		if o.write != before {
			n.t.Fatalf("seed %d: node %d goes on from write %d of %d: %+v", n.seed, o.self, o.write, before, n.last())
		}
		o.write, n.acknowledged, done = before+1, before+1, true
	}
	if done && Replicated(n.state(), n.mark) {
		n.confirmed = n.acknowledged
		n.checkConfirmed()
	}
	return done
}
