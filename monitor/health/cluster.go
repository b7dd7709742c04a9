package health

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"ssi/internal/api"
	"ssi/internal/human"
	"ssi/internal/id"
)

const (
	// clockTolerance is how far clocks may differ before programs that compare the
	// times of files (make, rsync) go wrong.
	clockTolerance = 500 * time.Millisecond
	// joinPatience is how long a node may take from COMINGUP to UP.
	joinPatience = time.Minute
)

func (e *evaluation) quorum() {
	s := e.Status
	if !s.Serving {
		e.add(Critical, Quorum, s.Self, "check its network; it rejoins automatically",
			"this node has no contact with the cluster: %s", s.Cause)
	}
	switch {
	case s.Advice != "" && s.Quorum:
		e.add(Warning, Quorum, 0, "", "%s", s.Advice)
	case s.Advice != "":
		e.add(Critical, Quorum, 0, "", "%s", s.Advice)
	case !s.Quorum:
		e.add(Critical, Quorum, 0, "bring the missing voters back", "the cluster has no quorum")
	}
}

// member reports a node that is not UP, or whose clock is off.
func (e *evaluation) member(n api.NodeInfo) {
	long, cause := human.Age(e.now.Sub(n.Since)), cmp.Or(n.Cause, "no cause is known")
	switch n.State {
	case api.Up, api.NeverUp:
	case api.ComingUp:
		level := Notice
		if e.now.Sub(n.Since) >= joinPatience {
			level = Warning
		}
		e.add(level, Node, n.Node, "see its log", "%s has been joining for %s: %s", n.Name, long,
			cmp.Or(n.Phase, cause))
	case api.Shutdown:
		e.add(Warning, Node, n.Node,
			cmp.Or(e.roundAdvice(n), fmt.Sprintf("to return it to service: ssi undrain %d", n.Node)),
			"%s has accepted no new work for %s: %s", n.Name, long, cause)
	default:
		todo := fmt.Sprintf("switch it on, or remove it permanently: ssi cluster revoke %d", n.Node)
		e.add(Warning, Node, n.Node, cmp.Or(e.roundAdvice(n), todo), "%s has been %s for %s: %s", n.Name, n.State,
			long, cause)
	}
	if n.ClockOffset != nil && n.ClockOffset.Abs() >= clockTolerance {
		e.add(Warning, Clock, n.Node, "see [time] in ssi.toml", "the clock of %s is off by %v", n.Name,
			n.ClockOffset.Round(time.Millisecond))
	}
}

// roundAdvice returns what to do about the state of a node if that is due to a rolling reboot, and otherwise "".
func (e *evaluation) roundAdvice(n api.NodeInfo) string {
	switch r := e.Facts.Round; {
	case r == nil || r.Node != n.Node || !r.Drains:
	case !r.Stopped:
		return "wait for the rolling reboot"
	case n.State == api.Shutdown:
		return "resume or cancel the rolling reboot first"
	}
	return ""
}

// round reports an active rolling reboot. The leader's subsystem reports one that has stopped.
func (e *evaluation) round() {
	if r := e.Facts.Round; r != nil && !r.Stopped {
		e.add(Notice, Node, r.Node, "`ssi reboot --rolling --resume` shows its progress",
			"a rolling reboot is in progress, at node %d (%d of %d)", r.Node, r.Done+1, r.Total)
	}
}

// network reports nodes that do not answer, and faulty paths between the others.
func (e *evaluation) network() {
	if !e.Status.Serving { // that explains all of it
		return
	}
	silent := map[id.Node]string{}
	unreachable, lossy := map[id.Node][]id.Node{}, map[id.Node][]id.Node{}
	for _, f := range e.Facts.Nodes {
		if n, _ := e.Status.Find(f.Node); f.Error != "" && !f.Earlier {
			silent[f.Node] = f.Error
		} else if e.faultsOf(n) == nil && n.Role != api.RoleWitness && !f.Earlier {
			silent[f.Node] = "the state of its subsystems did not arrive in time"
		}
		for _, peer := range f.Unreachable {
			unreachable[peer] = append(unreachable[peer], f.Node)
		}
		for _, peer := range f.Lossy {
			lossy[peer] = append(lossy[peer], f.Node)
		}
	}
	for _, l := range e.Loads.Loads {
		silent[l.Node] = cmp.Or(strings.TrimPrefix(l.Error, "node "+l.Node.String()+": "), silent[l.Node])
	}
	const todo = "check the cables, switches and firewalls between these nodes"
	for _, info := range e.Status.Nodes {
		switch n := info.Node; {
		case !info.Works():
		case silent[n] != "":
			e.addNamed(Warning, Network, n, "check its network and console", "it does not answer: %s", silent[n])
		case len(unreachable[n]) > 0:
			e.addNamed(Warning, Network, n, todo, "it is unreachable from node %s", human.Nodes(unreachable[n]))
		case len(lossy[n]) > 0:
			e.addNamed(Warning, Network, n, todo, "the network loses packets from node %s", human.Nodes(lossy[n]))
		}
	}
}

func (e *evaluation) pendingMachines() {
	for _, m := range e.Status.Booting {
		if m.State == api.MachinePending && len(m.MACs) > 0 {
			e.add(Warning, Boot, 0, "ssi node approve "+m.MACs[0]+", or deny",
				"machine %s has been waiting to join for %s", m.MACs[0], human.Age(e.now.Sub(m.Since)))
		}
	}
}

// groups groups the nodes by a property. It omits those whose property is empty.
func (e *evaluation) groups(says func(api.NodeFacts) string) map[string][]id.Node {
	all := map[string][]id.Node{}
	for _, f := range e.Facts.Nodes {
		all[says(f)] = append(all[says(f)], f.Node)
	}
	delete(all, "")
	return all
}

// compare reports software that differs between nodes.
func (e *evaluation) compare() {
	differ := func(level Level, what, todo string, says func(api.NodeFacts) string) {
		var each []string
		for text, nodes := range e.groups(says) {
			each = append(each, fmt.Sprintf("%s on %s", text, human.Nodes(nodes)))
		}
		if slices.Sort(each); len(each) > 1 {
			e.add(level, Version, 0, todo, "the %s differ: %s", what, strings.Join(each, "; "))
		}
	}
	differ(Warning, "versions of ssi", "`ssi upgrade` makes them the same", func(f api.NodeFacts) string {
		if f.Earlier {
			return "an earlier version"
		}
		return f.Program.Version
	})
	differ(Notice, "kernels", "boot the same kernel on all nodes: a migrated program may miss a feature",
		func(f api.NodeFacts) string { return f.Kernel })
}

// racks reports each rack whose loss would end the quorum.
func (e *evaluation) racks() {
	var voters []id.Node
	for _, n := range e.Status.Nodes {
		if n.Votes() {
			voters = append(voters, n.Node)
		}
	}
	racks := e.groups(func(f api.NodeFacts) string { return f.Rack })
	for _, rack := range slices.Sorted(maps.Keys(racks)) {
		in := slices.DeleteFunc(racks[rack], func(n id.Node) bool { return !slices.Contains(voters, n) })
		if len(in) > 1 && 2*len(in) >= len(voters) {
			e.add(Warning, Rack, 0,
				"spread the voters and any witness over three racks; nodes with `capable = false` are chosen last",
				"rack %s has %d of %d voters (%s): without it the cluster stops", rack, len(in), len(voters),
				human.Nodes(in))
		}
	}
}
