package rexec

import (
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/usage"
)

// The children of a process that leaves a node are those of its surrogate there: at home, or its remnant. Wherever it
// lives it has mirrors of them (standin.Family). Of each child the surrogate on that one's home tells, by kindChild.

// childNews is what kindChild carries. A PID below 0 means all children whose home is that node.
type childStatus struct {
	PID    int32
	Status unix.WaitStatus
}

// childEnd is that with what the child has used. Older nodes pass it over, so the short one follows.
type childEvent struct {
	childStatus
	Used usage.Usage
}

// lostWith is the news of the children whose home has died, or has lost their parent.
func childrenLost(home id.Node) childEvent {
	return childEvent{childStatus: childStatus{-int32(home), unix.WaitStatus(unix.SIGKILL)}}
}

func (e childEvent) send(write func([]byte)) {
	if e.Used != (usage.Usage{}) {
		write(protocol.Frame(protocol.KindChild, wire.Append(nil, e)...))
	}
	write(protocol.Frame(protocol.KindChild, wire.Append(nil, e.childStatus)...))
}

func decodeChild(data []byte) (e childEvent, ok bool) {
	ok = wire.Decode(data, &e.childStatus) || wire.Decode(data, &e)
	return e, ok
}

// tellChildren passes on what has become of the children of its surrogate. Those of gone that it has not, the kernel
// has reaped because the process wanted that.
func (h *hostedCaller) reportChildren(gone []int32) {
	h.wmu.Lock() // a move sees a child either told of and reaped, or neither
	defer h.wmu.Unlock()
	if h.migration.home {
		return
	}
	h.record(func(p *protocol.Progress) { p.Busy++ })
	defer h.record(func(p *protocol.Progress) { p.Busy-- })
	for _, pid := range gone {
		if r, _ := proc.RelativesOf(pid); r.Parent != h.PID && h.host.isHome(pid) {
			childEvent{childStatus: childStatus{PID: pid}}.send(h.write)
		}
	}
	if !h.host.procs.reap(h.p, func(ev childEvent) { ev.send(h.write) }) {
		poll.Wake(h.wanted)
	}
}

// tellParent passes news from a remnant on to where a process of this node lives.
func (ch *callerHost) notifyParent(parent int32, ev childEvent) {
	if h := ch.lookup(parent); h != nil && h.surrogate() != nil {
		h.wmu.Lock() // as in tellChildren
		if !h.migration.home {
			ev.send(h.write)
		}
		h.wmu.Unlock()
	}
	ch.mirrors.apply(parent, ev)
}

// ofChild reports whether a signal is the kernel's news of a child.
func isChildSignal(info *sys.Siginfo) bool { return info.Signal == unix.SIGCHLD && info.Code > 0 }

// childMirrors applies the state changes of remote children to the processes that represent them here.
type childMirrors struct {
	*daemonEnv
	nodeLink      *nodeLink
	intermediates *intermediateTable
}

// mirror has the mirrors of the children of a process do the same.
func (cm *childMirrors) apply(parent int32, ev childEvent) {
	mirrors := cm.c.Places.MirrorsOf(parent)
	for _, pid := range proc.Children(parent) {
		if !slices.Contains(mirrors, pid) && cm.intermediates.lookup(pid) != nil {
			mirrors = append(mirrors, pid)
		}
	}
	for _, pid := range mirrors {
		if pid != ev.PID && int32(id.PID(pid).Home()) != -ev.PID {
			continue
		}
		if do := func() { cm.applyOne(parent, pid, ev.Status) }; ev.Status.Exited() || ev.Status.Signaled() {
			cm.deliverUsage(pid, ev.Status, ev.Used, do)
		} else {
			do()
		}
	}
}

func (cm *childMirrors) applyOne(parent, pid int32, ws unix.WaitStatus) {
	cm.intermediates.with(pid, func(r *intermediate) {
		switch p := r.p.Load(); {
		case ws.Stopped():
			p.Stop(unix.SIGSTOP, false)
		case ws.Continued():
			p.Signal(unix.SIGCONT)
		default:
			cm.intermediates.end(r, ws)
		}
	})
	if err := cm.c.Places.Mirror(parent, pid, ws); err != nil {
		cm.log.Warn("a child seems killed to its parent", "op", "migrate", "pid", parent, "err", err)
	}
}
