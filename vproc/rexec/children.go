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
type childNews struct {
	PID    int32
	Status unix.WaitStatus
}

// childEnd is that with what the child has used. Older nodes pass it over, so the short one follows.
type childEnd struct {
	childNews
	Used usage.Usage
}

// lostWith is the news of the children whose home has died, or has lost their parent.
func lostWith(home id.Node) childEnd {
	return childEnd{childNews: childNews{-int32(home), unix.WaitStatus(unix.SIGKILL)}}
}

func (e childEnd) tell(write func([]byte)) {
	if e.Used != (usage.Usage{}) {
		write(frame(kindChild, wire.Append(nil, e)...))
	}
	write(frame(kindChild, wire.Append(nil, e.childNews)...))
}

func decodeChild(data []byte) (e childEnd, ok bool) {
	ok = wire.Decode(data, &e.childNews) || wire.Decode(data, &e)
	return e, ok
}

// reap has a surrogate wait for its children, and reports whether it has any. The daemon hears of commands among them.
func (d *processTable) reap(p *surrogate.Process, tell func(childEnd)) bool {
	for {
		before, _ := usage.Read(p.PID)
		n, ws, used, err := p.Reap()
		if n <= 0 {
			return !errors.Is(err, unix.ECHILD)
		}
		news := childEnd{childNews: childNews{int32(n), ws}}
		if after, _ := usage.Read(p.PID); ws.Exited() || ws.Signaled() { // the kernel lacks what it has used elsewhere
			news.Used = usage.From(&used).Max(usage.Usage{
				User:   after.Children.User - before.Children.User - usage.Tick,
				System: after.Children.System - before.Children.System - usage.Tick})
		}
		if d.isHome(news.PID) {
			d.withdrawCalls(news.PID)
			tell(news)
		} else {
			d.Exited(proc.Exit{PID: news.PID, Status: ws, UserTime: used.Utime.Nano() / 1e3,
				SystemTime: used.Stime.Nano() / 1e3, MaxRSS: used.Maxrss})
		}
	}
}

// tellChildren passes on what has become of the children of its surrogate. Those of gone that it has not, the kernel
// has reaped because the process wanted that.
func (h *held) tellChildren(gone []int32) {
	h.wmu.Lock() // a move sees a child either told of and reaped, or neither
	defer h.wmu.Unlock()
	if h.moves.home {
		return
	}
	h.note(func(p *progress) { p.Busy++ })
	defer h.note(func(p *progress) { p.Busy-- })
	for _, pid := range gone {
		if r, _ := proc.RelativesOf(pid); r.Parent != h.PID && h.d.isHome(pid) {
			childEnd{childNews: childNews{PID: pid}}.tell(h.write)
		}
	}
	if !h.d.procs.reap(h.p, func(news childEnd) { news.tell(h.write) }) {
		wake(h.wanted)
	}
}

// tellParent passes news from a remnant on to where a process of this node lives.
func (d *callerHost) tellParent(parent int32, news childEnd) {
	if h := d.holder(parent); h != nil && h.surrogate() != nil {
		h.wmu.Lock() // as in tellChildren
		if !h.moves.home {
			news.tell(h.write)
		}
		h.wmu.Unlock()
	}
	d.mirrors.mirror(parent, news)
}

// awaitDemand sends KindWanted once a process with children waits for input, unless ctx ends first. Until then the
// caller leaves the input to the children, because data offered to one reader is unavailable to the others.
func (c *commandIO) awaitDemand(ctx context.Context, pid int32) {
	for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
		if waitsForInput(pid, c.stdinName()) {
			c.write(frame(kindWanted))
			return
		}
	}
}

// stdinName returns the name of the stdin pipe in /proc.
func (c *commandIO) stdinName() string { return fmt.Sprintf("pipe:[%d]", c.pipes[0]) }

// isReader reports whether a process or one of its descendants waits for input from the command's stdin or terminal.
func (c *commandIO) isReader(pid int32) bool {
	return waitsForInput(pid, c.stdinName()) || c.user != nil && waitsForInput(pid, c.user.name)
}

func waitsForInput(pid int32, file string) bool {
	return (&demand{file: file}).process(fmt.Sprint(pid))
}

// ofChild reports whether a signal is the kernel's news of a child.
func ofChild(info *sys.Siginfo) bool { return info.Signal == unix.SIGCHLD && info.Code > 0 }

// childMirrors applies the state changes of remote children to the processes that represent them here.
type childMirrors struct {
	*daemonEnv
	nodeLink      *news
	intermediates *intermediateTable
}

// mirror has the mirrors of the children of a process do the same.
func (d *childMirrors) mirror(parent int32, news childEnd) {
	mirrors := d.c.Places.MirrorsOf(parent)
	for _, pid := range proc.Children(parent) {
		if !slices.Contains(mirrors, pid) && d.intermediates.remnant(pid) != nil {
			mirrors = append(mirrors, pid)
		}
	}
	for _, pid := range mirrors {
		if pid != news.PID && int32(id.PID(pid).Home()) != -news.PID {
			continue
		}
		if do := func() { d.mirrorOne(parent, pid, news.Status) }; news.Status.Exited() || news.Status.Signaled() {
			d.deliver(pid, news.Status, news.Used, do)
		} else {
			do()
		}
	}
}

func (d *childMirrors) mirrorOne(parent, pid int32, ws unix.WaitStatus) {
	d.intermediates.withRemnant(pid, func(r *remnant) {
		switch p := r.p.Load(); {
		case ws.Stopped():
			p.Stop(unix.SIGSTOP, false)
		case ws.Continued():
			p.Signal(unix.SIGCONT)
		default:
			d.intermediates.endRemnant(r, ws)
		}
	})
	if err := d.c.Places.Mirror(parent, pid, ws); err != nil {
		d.log.Warn("a child seems killed to its parent", "op", "migrate", "pid", parent, "err", err)
	}
}

// checkChildren fails unless those of a process can stay without it.
func checkChildren(p *image.Process) error {
	own, _ := proc.RelativesOf(int32(p.PID()))
	for _, c := range p.Children {
		if c.Status == nil && hasTerminal(p) && c.Session == own.Session && c.Group != own.Group {
			return fmt.Errorf("it has jobs on its terminal, such as %d", c.Pid)
		}
	}
	return nil
}

func hasTerminal(p *image.Process) bool {
	return slices.ContainsFunc(p.Files, func(f *image.File) bool { return f.Kind == image.KindTerminal })
}

// ancestorsOf is those that are in the process group of a process, the eldest first.
func ancestorsOf(pid int32) (places [][]byte) {
	const most = 64
	own, _ := proc.RelativesOf(pid)
	for pid = own.Parent; len(places) < most; {
		r, there := proc.RelativesOf(pid)
		p := placeOf(pid, &r)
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
func (d *processTable) adopt(p *process) {
	const reportTime = 200 * time.Millisecond
	d.tasks.Go(func() {
		if !awaitEnd(p.pid, d.ctx.Done()) {
			return
		}
		// A surrogate that waits for it tells, and so does process 1. Any other parent knows, and that is enough.
		ws, _ := proc.Zombie(p.pid)
		runs := func() bool {
			d.mu.Lock()
			defer d.mu.Unlock()
			return d.running[p.pid] == p
		}
		soon(d.ctx, reportTime, func() bool { return !runs() || ws != 0 })
		d.mu.Lock()
		first := d.running[p.pid] == p
		if first {
			delete(d.running, p.pid)
		}
		d.mu.Unlock()
		if first {
			d.ended(p, proc.Exit{PID: p.pid, Status: ws})
		}
	})
}

// adoptChildren is that for those which have come before their parent.
func (d *processTable) adoptChildren(children []*image.Child) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, c := range children {
		if p := d.running[c.Pid]; p != nil {
			d.adopt(p)
		}
	}
}
