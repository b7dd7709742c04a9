package remote

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/internal/proc"
)

// Quick decides about a call for which nobody has to be asked; ok is false if it
// cannot. Handle would say the same. It waits for nothing, and needs of the caller
// only Node, TID and PGID.
func (m *Remote) Quick(r *call.Request) (o call.Outcome, ok bool) {
	switch t := r.Target(); t.Kind {
	case call.OfProcess:
		return m.quickProcess(r, id.PID(t.ID))
	case call.OfGroup:
		return call.Outcome{Continue: true}, ofWindow0(t) && !r.SendsMigrate() // a group of this node alone, or none
	case call.OfUser, call.Everyone, call.ByFile:
		return call.Outcome{}, false
	case call.Cluster:
		return call.Outcome{Reply: m.cluster(r)}, true
	}
	return call.Outcome{Continue: true}, true // nobody else is meant, as the caller's kernel knows too
}

// ofWindow0 tells whether a group is one that no other node can have.
func ofWindow0(t call.Target) bool { return t.ID >= 1<<31 || id.PID(t.ID).Home() == 0 }

func (m *Remote) quickProcess(r *call.Request, pid id.PID) (o call.Outcome, ok bool) {
	switch {
	case r.Nr == call.Setpgid:
		// A child has something native here, and so has each group that it can join.
		return call.Outcome{Continue: true}, true
	case manner(r) == call.Refused:
		return m.quickRefuse(r)
	case m.settled(pid), m.ownThread(r, pid), m.ownZombie(r, pid):
		return call.Outcome{Continue: true}, !r.SendsMigrate()
	case m.nowhere(pid):
		return absent(int(pid)), true
	}
	return call.Outcome{}, false
}

// ownThread reports whether pid is a thread of the caller. Those of a process that has moved here have numbers of
// another node, which does not know them any more.
func (m *Remote) ownThread(r *call.Request, pid id.PID) bool {
	return pid.Home() != m.self && hasThread(r, pid)
}

// ownZombie reports whether pid is a child of the caller that has exited. It may have moved here with its parent, and
// is then known to no other node.
func (m *Remote) ownZombie(r *call.Request, pid id.PID) bool {
	if pid.Home() == m.self || m.cfg.Transits.InTransit(pid) {
		return false
	}
	child, _ := proc.RelativesOf(int32(pid))
	return child.State == 'Z' && hasThread(r, id.PID(child.Parent))
}

// hasThread reports whether the caller's process has a thread.
func hasThread(r *call.Request, tid id.PID) bool {
	return unix.Access(fmt.Sprintf("/proc/%d/task/%d", r.Caller.TID, tid), unix.F_OK) == nil
}

// quickRefuse decides about a call that does not go across nodes, by the first
// process that is not of this node.
func (m *Remote) quickRefuse(r *call.Request) (o call.Outcome, ok bool) {
	pids, _ := refusal(r)
	for _, pid := range pids {
		switch {
		case m.native(pid), m.ownThread(r, pid):
		case m.nowhere(pid):
			return absent(int(pid)), true
		default:
			return call.Outcome{}, false
		}
	}
	return call.Outcome{Continue: true}, true
}

// absent is the outcome of a call that means a process which is nowhere. This
// kernel has none either and knows what it says then, by the other arguments too;
// but it must not be told to go on if something here stands for that process.
func absent(pid int) call.Outcome {
	if errors.Is(unix.Kill(pid, 0), unix.ESRCH) {
		return call.Outcome{Continue: true}
	}
	return call.Fail(unix.ESRCH)
}

func (m *Remote) up(n id.Node) bool { return slices.Contains(m.cfg.Peers.Nodes(), n) }
