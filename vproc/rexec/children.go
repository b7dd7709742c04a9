package rexec

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/usage"
)

// When a process migrates, its children become children of its surrogate or intermediate surrogate. On its new node,
// placeholder processes called mirrors represent them (standin.Family). The surrogate on each child's home node
// reports the child's state changes with KindChild.

// abortTimeout is how long the exit of a child waits for the end of its aborted migration to this node.
const abortTimeout = time.Minute

// childStatus is the payload of KindChild. A negative PID means all children whose home is node -PID.
type childStatus struct {
	PID    int32
	Status unix.WaitStatus
}

// childEvent is a childStatus with resource usage. Older nodes ignore it, so a plain childStatus always follows.
type childEvent struct {
	childStatus
	Used usage.Usage
}

// childrenLost returns the event for all children of a home node that has died or lost contact with their parent.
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

// reportChildren sends the state changes of the surrogate's children. PIDs in gone that are no longer its children
// were reaped automatically, as the process had requested.
func (h *hostedCaller) reportChildren(gone []int32) {
	h.wmu.Lock() // reaping and reporting must be atomic with respect to a migration
	defer h.wmu.Unlock()
	if h.migration.home || h.abandoned.Load() {
		return
	}
	tell := func(ev childEvent) { ev.send(h.write) }
	h.host.procs.retell(h.PID, tell)
	for _, pid := range gone {
		// A mirror may have exited since the dump. Mirrors that a restart of rexecd has killed are not reported.
		local := h.host.isHome(pid)
		if r, _ := proc.RelativesOf(pid); r.Parent != h.PID && (local || h.departed) {
			childEvent{PID: pid}.send(h.write)
		} else if ws, exited := proc.Zombie(pid); exited && !local && h.departed {
			childEvent{childStatus: childStatus{pid, ws}}.send(h.write)
		}
	}
	if !h.host.procs.reap(h.p, tell) {
		poll.Wake(h.wanted)
	}
}

// notifyParent forwards an event from an intermediate surrogate to the parent, whose home is this node.
func (ch *callerHost) notifyParent(parent int32, ev childEvent) {
	// The parent may be leaving this node. Then either reportChildren finds the exited mirror, or the lookup below
	// finds the new caller. It may also be returning, and get its mirrors while this call waits for the lock.
	found := ch.mirrors.apply(parent, ev)
	if h := ch.lookup(parent); h != nil && h.surrogate() != nil {
		h.wmu.Lock() // as in reportChildren
		if !h.migration.home {
			ev.send(h.write)
		}
		h.wmu.Unlock()
	}
	if !found || !ev.Status.Stopped() { // the parent would see two stops
		ch.mirrors.apply(parent, ev)
	}
}

// isChildSignal reports whether the signal is a SIGCHLD from the kernel.
func isChildSignal(info *sys.Siginfo) bool { return info.Signal == unix.SIGCHLD && info.Code > 0 }

// childMirrors applies the state changes of remote children to the processes that represent them here.
type childMirrors struct {
	*daemonEnv
	nodeLink      *nodeLink
	intermediates *intermediateTable
}

// apply repeats an event in the matching mirrors among a process's children, and reports whether it found any.
//
// While a child migrates to this node, its frozen copy replaces the mirror. After an abort, the child can exit on the
// source before that copy has become an intermediate surrogate. The exit must wait for this, or it would be lost.
func (cm *childMirrors) apply(parent int32, ev childEvent) bool {
	settled := func() bool { return !cm.intermediates.expects(ev.PID) }
	wasSettled := settled()
	found := cm.applyNow(parent, ev)
	if exited := ev.Status.Exited() || ev.Status.Signaled(); !exited || wasSettled && settled() {
		return found
	}
	if !poll.Until(cm.ctx, abortTimeout, settled) {
		cm.log.Warn("the aborted migration of a child has not ended; its parent may miss its exit",
			"op", "migrate", "pid", ev.PID)
	}
	return cm.applyNow(parent, ev) || found
}

func (cm *childMirrors) applyNow(parent int32, ev childEvent) (found bool) {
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
		found = true
		if do := func() { cm.applyOne(parent, pid, ev.Status) }; ev.Status.Exited() || ev.Status.Signaled() {
			cm.deliverUsage(pid, ev.Status, ev.Used, do)
		} else {
			do()
		}
	}
	return found
}

func (cm *childMirrors) applyOne(parent, pid int32, ws unix.WaitStatus) {
	cm.intermediates.with(pid, func(r *intermediate) {
		switch p := r.p.Load(); {
		case ws.Stopped():
			p.Continue() // wait(2) does not report a continuation that another stop has followed
			p.Stop(unix.SIGSTOP, false)
		case ws.Continued():
			p.Continue()
		default:
			cm.intermediates.end(r, ws)
		}
	})
	if err := cm.c.Places.Mirror(parent, pid, ws); err != nil {
		cm.log.Warn("cannot mirror a child's status; its parent will see it as killed",
			"op", "migrate", "pid", parent, "err", err)
	}
}
