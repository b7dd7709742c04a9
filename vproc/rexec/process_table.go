package rexec

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/internal/poll"
	"ssi/vproc/surrogate"
	"ssi/vproc/usage"
)

// processTable tracks the processes of running commands, and delivers their state changes.
type processTable struct {
	*daemonEnv
	nodeLink *nodeLink

	parentWaits  func(parent int32) bool // see intermediateTable.parentWaits
	placedExited func()                  // called when a process with its caller's PID has exited
	records      proc.Notes              // the processes that a restarted rexecd must hang up
	hangups      *hangups
	running      map[int32]*process // by PID
	early        earlyExits
}

// attach makes the daemon know p: it is noted, and its end reported to it.
func (pt *processTable) attach(p *process) {
	err := sys.Control(p.pidfd, func(fd int) error { return pt.records.Put(p.pid, fd, "") })
	if err != nil {
		pt.log.Warn("a command is not noted: it would survive a crash of this daemon", "op", "rexec",
			"pid", p.pid, "err", err)
	}
	pt.mu.Lock()
	fenced := pt.fenced != ""
	exit, early := pt.early.take(p.pid)
	if early = early && !p.alive(); !early {
		pt.running[p.pid] = p
	}
	pt.mu.Unlock()
	if early {
		pt.ended(p, exit)
	}
	if own, _ := proc.RelativesOf(p.pid); p.group != 0 && !early && pt.parentWaits(own.Parent) {
		pt.adopt(p)
	}
	if fenced && p.guest { // between enter and now
		pt.killGuests()
	}
}

// ended tells of the end of a process.
func (pt *processTable) ended(p *process, e proc.Exit) {
	p.used = usage.Of(e, p.pidfd)
	if p.group != 0 {
		pt.c.Places.Release(p.pid)
		pt.nodeLink.setPlaced(p.pid, false)
		pt.placedExited()
	}
	p.post(e.Status)
	pt.records.Drop(p.pid)
}

// Exited takes the end, stop or continuation of a process: from PID 1, through the node
// role, or from Places. It does not block.
func (pt *processTable) report(e proc.Exit) {
	ended := e.Status.Exited() || e.Status.Signaled()
	pt.mu.Lock()
	p := pt.running[e.PID]
	if p == nil {
		pt.early.add(e)
	}
	if p != nil && ended {
		if p.alive() { // a late report of an earlier process with this PID
			p = nil
		} else {
			delete(pt.running, e.PID)
		}
	}
	pt.mu.Unlock()
	switch {
	case p == nil:
	case ended:
		pt.ended(p, e)
	default:
		p.post(e.Status)
	}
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

// adopt watches a command whose parent is here, too, and no stand-in that would tell of its end.
func (pt *processTable) adopt(p *process) {
	const reportTime = 200 * time.Millisecond
	pt.tasks.Go(func() {
		if !poll.WaitExit(p.pid, pt.ctx.Done()) {
			return
		}
		// A surrogate that waits for it tells, and so does process 1. Any other parent knows, and that is enough.
		ws, _ := proc.Zombie(p.pid)
		runs := func() bool {
			pt.mu.Lock()
			defer pt.mu.Unlock()
			return pt.running[p.pid] == p
		}
		poll.Until(pt.ctx, reportTime, func() bool { return !runs() || ws != 0 })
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

// represents reports whether c is the one of its process group by which signals of
// the terminal at home reach the members here: each of them gets these once.
func (pt *processTable) represents(c *command) bool {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	for pid, p := range pt.running {
		if p.group == c.identity.Group && (pid < c.p.pid || c.migrated.Load() != nil) {
			return false
		}
	}
	return true
}

// hangUpInherited hangs up the commands that a previous rexecd left behind.
func (pt *processTable) hangUpInherited() {
	err := pt.records.Each(func(pid int32, pidfd *os.File, _ string) {
		pt.log.Info("hanging up a command of an earlier daemon", "op", "rexec", "pid", pid)
		pt.hangups.add(newProcess(pid, pidfd))
		pt.records.Drop(pid)
	})
	if err != nil {
		pt.log.Error("commands of an earlier daemon", "op", "rexec", "err", err)
	}
}

// killGuests kills what runs for other nodes.
func (pt *processTable) killGuests() {
	err := pt.c.Guests.Kill()
	if err == nil {
		return
	}
	pt.log.Error("fence", "op", "cgroup.kill", "err", err)
	pt.mu.Lock()
	defer pt.mu.Unlock()
	for _, p := range pt.running {
		if p.guest {
			p.kill()
		}
	}
}
