package rexec

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/image"
	"ssi/vproc/standin"
	"ssi/vproc/surrogate"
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
		write(Frame(KindChild, wire.Append(nil, e)...))
	}
	write(Frame(KindChild, wire.Append(nil, e.childStatus)...))
}

func decodeChild(data []byte) (e childEvent, ok bool) {
	ok = wire.Decode(data, &e.childStatus) || wire.Decode(data, &e)
	return e, ok
}

// reap has a surrogate wait for its children, and reports whether it has any. The daemon hears of commands among them.
func (pt *processTable) reap(p *surrogate.Process, tell func(childEvent)) bool {
	for {
		before, _ := usage.Read(p.PID)
		n, ws, used, err := p.Reap()
		if n <= 0 {
			return !errors.Is(err, unix.ECHILD)
		}
		ev := childEvent{childStatus: childStatus{int32(n), ws}}
		if after, _ := usage.Read(p.PID); ws.Exited() || ws.Signaled() { // the kernel lacks what it has used elsewhere
			ev.Used = usage.From(&used).Max(usage.Usage{
				User:   after.Children.User - before.Children.User - usage.Tick,
				System: after.Children.System - before.Children.System - usage.Tick})
		}
		if pt.isHome(ev.PID) {
			pt.cleanUpIPC(ev.PID)
			tell(ev)
		} else {
			pt.report(proc.Exit{PID: ev.PID, Status: ws, UserTime: used.Utime.Nano() / 1e3,
				SystemTime: used.Stime.Nano() / 1e3, MaxRSS: used.Maxrss})
		}
	}
}

// tellChildren passes on what has become of the children of its surrogate. Those of gone that it has not, the kernel
// has reaped because the process wanted that.
func (h *hostedCaller) reportChildren(gone []int32) {
	h.wmu.Lock() // a move sees a child either told of and reaped, or neither
	defer h.wmu.Unlock()
	if h.migration.home {
		return
	}
	h.record(func(p *Progress) { p.Busy++ })
	defer h.record(func(p *Progress) { p.Busy-- })
	for _, pid := range gone {
		if r, _ := proc.RelativesOf(pid); r.Parent != h.PID && h.host.isHome(pid) {
			childEvent{childStatus: childStatus{PID: pid}}.send(h.write)
		}
	}
	if !h.host.procs.reap(h.p, func(ev childEvent) { ev.send(h.write) }) {
		Wake(h.wanted)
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

// awaitDemand sends KindWanted once a process with children waits for input, unless ctx ends first. Until then the
// caller leaves the input to the children, because data offered to one reader is unavailable to the others.
func (c *CommandIO) AwaitDemand(ctx context.Context, pid int32) {
	for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
		if waitsForInput(pid, c.stdinName()) {
			c.Write(Frame(KindWanted))
			return
		}
	}
}

// stdinName returns the name of the stdin pipe in /proc.
func (c *CommandIO) stdinName() string { return fmt.Sprintf("pipe:[%d]", c.Pipes[0]) }

// isReader reports whether a process or one of its descendants waits for input from the command's stdin or terminal.
func (c *CommandIO) IsReader(pid int32) bool {
	return waitsForInput(pid, c.stdinName()) || c.User != nil && waitsForInput(pid, c.User.name)
}

func waitsForInput(pid int32, file string) bool {
	return (&readerScan{file: file}).process(fmt.Sprint(pid))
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

// checkChildren fails unless those of a process can stay without it.
func checkChildren(p *image.Process) error {
	own, _ := proc.RelativesOf(int32(p.PID()))
	for _, c := range p.Children {
		if c.Status == nil && HasTerminal(p) && c.Session == own.Session && c.Group != own.Group {
			return fmt.Errorf("it has jobs on its terminal, such as %d", c.Pid)
		}
	}
	return nil
}

func HasTerminal(p *image.Process) bool {
	return slices.ContainsFunc(p.Files, func(f *image.File) bool { return f.Kind == image.KindTerminal })
}

// ancestorsOf is those that are in the process group of a process, the eldest first.
func ancestorsOf(pid int32) (places [][]byte) {
	const most = 64
	own, _ := proc.RelativesOf(pid)
	for pid = own.Parent; len(places) < most; {
		r, there := proc.RelativesOf(pid)
		p := IdentityOf(pid, &r)
		if !there || r.Group != own.Group || p.PID == 0 {
			break
		}
		places, pid = append(places, wire.Append(nil, p)), r.Parent
	}
	slices.Reverse(places)
	return places
}

func familyOf(p *image.Process) (f standin.Family) {
	for _, a := range p.Ancestors {
		var place proc.Place
		if wire.Decode(a, &place) {
			f.Ancestors = append(f.Ancestors, place)
		}
	}
	for _, c := range p.Children {
		f.Children = append(f.Children, proc.Place{PID: c.Pid, Group: c.Group, Session: c.Session})
	}
	return f
}

// adopt watches a command whose parent is here, too, and no stand-in that would tell of its end.
func (pt *processTable) adopt(p *process) {
	const reportTime = 200 * time.Millisecond
	pt.tasks.Go(func() {
		if !WaitExit(p.pid, pt.ctx.Done()) {
			return
		}
		// A surrogate that waits for it tells, and so does process 1. Any other parent knows, and that is enough.
		ws, _ := proc.Zombie(p.pid)
		runs := func() bool {
			pt.mu.Lock()
			defer pt.mu.Unlock()
			return pt.running[p.pid] == p
		}
		Until(pt.ctx, reportTime, func() bool { return !runs() || ws != 0 })
		pt.mu.Lock()
		first := pt.running[p.pid] == p
		if first {
			delete(pt.running, p.pid)
		}
		pt.mu.Unlock()
		if first {
			pt.ended(p, proc.Exit{PID: p.pid, Status: ws})
		}
	})
}

// adoptChildren is that for those which have come before their parent.
func (pt *processTable) adoptChildren(children []*image.Child) {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	for _, c := range children {
		if p := pt.running[c.Pid]; p != nil {
			pt.adopt(p)
		}
	}
}
