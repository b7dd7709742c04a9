package applet

import (
	"cmp"
	"fmt"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

const (
	// clockTolerance is how far clocks may differ before programs that compare the
	// times of files (make, rsync) go wrong.
	clockTolerance = 500 * time.Millisecond
	// joinPatience is how long a node may take from COMINGUP to UP.
	joinPatience = time.Minute
)

// Problem is one thing that is not as it should be.
type Problem struct {
	Node id.Node `json:"node,omitempty"` // 0: it concerns the cluster, or a machine that is no node
	What string  `json:"what"`
	Todo string  `json:"todo,omitempty"` // what the operator can do
}

// problems finds what is wrong in what the nodes told, the worst first.
func problems(s *api.ClusterStatus, loads api.Loads, now time.Time) []Problem {
	found := []Problem{}
	add := func(node id.Node, todo, what string, args ...any) {
		found = append(found, Problem{Node: node, What: fmt.Sprintf(what, args...), Todo: todo})
	}
	if !s.Serving {
		add(s.Self, "check its network; it rejoins automatically",
			"this node has no contact with the cluster: %s", s.Cause)
	}
	if s.Advice != "" {
		add(0, "", "%s", s.Advice)
	} else if !s.Quorum {
		add(0, "bring the missing voters back", "the cluster has no quorum")
	}
	for _, n := range s.Nodes {
		nodeProblem(n, now, add)
	}
	for _, l := range loads.Loads {
		if l.Error != "" {
			add(l.Node, "", "%s", l.Error)
		}
	}
	for _, n := range s.Nodes {
		machineProblems(n, now, add)
	}
	for _, m := range s.Booting {
		if m.State == api.MachinePending && len(m.MACs) > 0 {
			add(0, "ssi node approve "+m.MACs[0]+", or deny", "machine %s has been waiting to join for %s", m.MACs[0],
				age(now.Sub(m.Since)))
		}
	}
	return found
}

// nodeProblem tells of a node that is not UP, or whose clock is off.
func nodeProblem(n api.NodeInfo, now time.Time, add func(id.Node, string, string, ...any)) {
	long := age(now.Sub(n.Since))
	cause := cmp.Or(n.Cause, "no cause is known")
	switch n.State {
	case api.Up, api.NeverUp:
	case api.ComingUp:
		if now.Sub(n.Since) >= joinPatience {
			add(n.Node, "see its log", "%s has been joining for %s: %s", n.Name, long, cmp.Or(n.Phase, cause))
		}
	case api.Shutdown:
		add(n.Node, fmt.Sprintf("to return it to service: clusternode_setstate %d UP", n.Node),
			"%s has accepted no new work for %s: %s", n.Name, long, cause)
	default:
		add(n.Node, fmt.Sprintf("switch it on, or remove it permanently: ssi cluster revoke %d", n.Node),
			"%s has been %s for %s: %s", n.Name, n.State, long, cause)
	}
	if n.ClockOffset != nil && n.ClockOffset.Abs() >= clockTolerance {
		add(n.Node, "see [time] in ssi.toml", "the clock of %s is off by %v", n.Name,
			n.ClockOffset.Round(time.Millisecond))
	}
}

// machineProblems tells of network links that are not as configured, of a start that went wrong, and what
// the parts of a node say.
func machineProblems(n api.NodeInfo, now time.Time, add func(id.Node, string, string, ...any)) {
	if n.Machine == nil {
		return
	}
	for _, l := range n.Machine.Links {
		if l.State != "up" || l.Why != "" {
			add(n.Node, "cluster -v shows all links", "%s: link %s: %s%s", n.Name, l.Name, l.State,
				prefixed("; ", linkText(l, now)))
		}
	}
	for _, p := range n.Machine.Parts {
		if p.Wrong != "" {
			add(n.Node, p.Todo, "%s: %s", n.Name, p.Wrong)
		}
	}
	if b := n.Machine.Boot; b != nil {
		for _, p := range b.Phases {
			if p.State == "failed" {
				add(n.Node, "", "%s: boot failed at %s%s", n.Name, p.Name, prefixed(": ", p.Why))
			}
		}
	}
}

func prefixed(prefix, text string) string {
	if text == "" {
		return ""
	}
	return prefix + text
}
