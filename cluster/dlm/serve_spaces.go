package dlm

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// driver is what the goroutine of the lockspaces remembers.
type driver struct {
	*Manager
	records
	current bool // the node's copy of the registry has all that it wrote
	turns   map[string]turn
	deaths  deaths
	litter  bool // dead nodes may have left POSIX locks
}

// serveSpaces takes the lockspaces through their rounds until ctx ends.
func (m *Manager) serveSpaces(ctx context.Context) {
	d := driver{Manager: m, turns: map[string]turn{},
		store: m.Cluster.Registry(), writer: m.self.Node.String() + "/spaces"}
	for {
		_, written := m.Cluster.Revision().Get()
		_, changed := m.Cluster.Members().Get()
		_, noted := m.look()
		if !m.insist(ctx, "lockspaces", func() error {
			err := d.pass(ctx)
			d.current = err == nil
			return err
		}) {
			return
		}
		var fenced <-chan time.Time
		if len(d.deaths) > 0 {
			fenced = time.After(max(slices.Min(slices.Collect(maps.Values(d.deaths)))-boottime(), firstPause))
		}
		select {
		case <-ctx.Done():
			return
		case <-written:
		case <-changed:
		case <-noted:
		case <-fenced:
		}
	}
}

// job is the step for a lockspace.
type job struct {
	step
	name   string
	at     phase
	record space
}

// pass does what there is to do now, up to one change of the registry, which brings the next pass.
func (d *driver) pass(ctx context.Context) error {
	n, _ := d.look()
	if ok, err := d.protect(ctx, &n); !ok {
		return err
	}
	if d.view = d.Cluster.Registry().Stale(); !d.current {
		if err := d.refresh(ctx); err != nil {
			return err
		}
	}
	all, err := d.spaces()
	if err != nil {
		return err
	}
	o := d.outlook(n.Self, all)
	jobs := plan(all, n.Spaces, o)
	for _, j := range jobs {
		switch {
		case j.behind:
			return nil
		case j.lost:
			d.doom("the lockspace " + j.name + " continued without this node")
			return errors.New("this machine is waiting for a watchdog reset")
		case j.stop:
			if err := stop(j.name); err != nil {
				return err
			}
			d.turns[j.name] = turn{round: j.record.Round}
		}
	}
	if err := d.connectAll(n, all, o); err != nil {
		return err
	}
	for _, j := range jobs {
		if err := d.carryOut(j); err != nil {
			return fmt.Errorf("%s: %w", j.name, err)
		}
		if j.write != nil {
			done, err := d.swap(ctx, spaceKey(spaceID(j.name)), j.write, len(j.write.Members) == 0)
			d.litter = d.litter || done && len(j.write.Members) < len(j.record.Members)
			return err
		}
	}
	if d.litter {
		d.litter, err = d.sweep(ctx)
	}
	return err
}

// plan is the steps for the lockspaces of the cluster and of this kernel.
func plan(all map[uint32]space, here map[string]phase, o outlook) (jobs []job) {
	names := slices.Collect(maps.Keys(here))
	for _, s := range all {
		names = append(names, s.Name)
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		s, ok := all[spaceID(name)]
		if !ok {
			s.Name = name
		}
		jobs = append(jobs, job{s.next(name, here[name], o), name, here[name], s})
	}
	return jobs
}

// protect has the watchdog run as long as there are lockspaces, and refuses them if it cannot.
func (d *driver) protect(ctx context.Context, n *notes) (ok bool, err error) {
	if len(n.Spaces) == 0 {
		err = d.guard.disarm()
		return err == nil, err
	}
	n.Self.Watchdog, err = d.guard.arm(func() (*os.File, error) {
		if !d.guard.leased() {
			return nil, errors.New("this node has no contact with the cluster")
		}
		return openWatchdog("/dev", d.Cluster.NodeLease()+spareTime, func(m string) error { return d.Load(ctx, m) })
	})
	if err == nil {
		return true, nil
	}
	for name, at := range n.Spaces {
		if at == joining {
			return false, d.carryOut(job{refuse: err, name: name, at: at})
		}
	}
	return false, err
}

// outlook looks at the membership, and tells for whom lockspaces wait.
func (d *driver) outlook(self peer, all map[uint32]space) outlook {
	view := d.Cluster.Members().Load()
	dead := func(l life) bool {
		n := view.Get(l.Node)
		return !n.State.Alive() || n.Incarnation != l.Incarnation
	}
	var members []peer
	for _, s := range all {
		if s.Epoch <= view.Epoch {
			members = append(members, s.Members...)
		}
	}
	now := boottime()
	d.deaths = d.deaths.update(members, dead, now)
	var waits error
	for _, n := range view.Nodes {
		if slices.ContainsFunc(members, func(p peer) bool { return p.Node == n.Node && dead(p.life) }) {
			waits = fmt.Errorf("waiting for the watchdog of node %d to reset that node", n.Node)
		}
	}
	d.tell("recovery", waits)
	return outlook{self, d.turns, view.Epoch, dead, d.deaths.fenced(now)}
}

// connectAll has the kernel know the living members of its lockspaces, before they may speak to it, and forget the
// dead. All lockspaces that have one of those are stopped.
func (d *driver) connectAll(n notes, all map[uint32]space, o outlook) error {
	for node, incarnation := range n.Peers {
		if !o.dead(life{node, incarnation}) {
			continue
		}
		if err := disconnect(node); err != nil {
			return err
		}
		if err := d.note(func(n *notes) error { delete(n.Peers, node); return nil }); err != nil {
			return err
		}
	}
	for name := range n.Spaces {
		for _, p := range all[spaceID(name)].Members {
			if p.Node == d.self.Node || o.dead(p.life) || n.Peers[p.Node] == p.Incarnation {
				continue
			}
			if err := connect(p.Node, p.Addr); err != nil {
				return err
			}
			n.Peers[p.Node] = p.Incarnation
			if err := d.note(func(n *notes) error { n.Peers[p.Node] = p.Incarnation; return nil }); err != nil {
				return err
			}
		}
	}
	return nil
}

// carryOut does the kernel's part of a step. Its wait ends under the lock of the notes: the next event comes after.
func (d *driver) carryOut(j job) error {
	if j.start {
		if err := start(j.record); err != nil {
			return err
		}
		d.turns[j.name] = turn{j.record.Round, true}
	}
	switch {
	case j.refuse != nil:
		d.tell("refused", fmt.Errorf("lockspace %s: %w", j.name, j.refuse))
		return d.note(func(n *notes) error { delete(n.Spaces, j.name); return finish(j.name, unix.ENOLCK) })
	case j.release:
		return d.release(j.name)
	case j.admit:
		d.tell("refused", nil)
		d.tell("devices", link(spacePrefix+j.name))
		return d.note(func(n *notes) error { n.Spaces[j.name] = joined; return finish(j.name, 0) })
	}
	return nil
}

func (d *driver) release(name string) error {
	delete(d.turns, name)
	if err := errors.Join(setMembers(name, nil), remove(linkDir+spacePrefix+name)); err != nil {
		return err
	}
	if n, _ := d.look(); len(n.Spaces) == 1 { // before Leave returns: then the node may leave
		if err := d.guard.disarm(); err != nil {
			return err
		}
	}
	return d.note(func(n *notes) error {
		if n.Spaces[name] != leaving {
			return nil
		}
		delete(n.Spaces, name)
		return finish(name, 0)
	})
}
