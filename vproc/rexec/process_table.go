package rexec

import (
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/lifecycle"
	"ssi/vproc/usage"
)

// processTable tracks the processes of running commands, and delivers their state changes.
type processTable struct {
	*daemonEnv
	nodeLink *nodeLink

	parentWaits  func(parent int32) bool         // see intermediateTable.parentWaits
	placedExited func(*process, unix.WaitStatus) // called when a process with its caller's PID has exited
	stateChanged func(*process)                  // called when a process has stopped or continued
	records      proc.Notes                      // the processes that a restarted rexecd must resume or hang up
	reaping      proc.Notes                      // see reap
	hangups      *hangups
	watchers     exitWatchers
	running      lifecycle.Processes[*process]
	added        chan struct{} // wakes sweep; capacity 1
	lease        *guestLease
	inherited    map[string]int32 // the previous rexecd's processes by sessionDigest; constant after startup
}

// attach adds p to the table and records it for a restarted rexecd.
func (pt *processTable) attach(p *process) {
	pt.record(p)
	pt.add(p)
}

func (pt *processTable) record(p *process) {
	err := sys.Control(p.pidfd, func(fd int) error { return pt.records.Put(p.pid, fd, p.session) })
	if err != nil {
		pt.log.Warn("cannot record a command; it will not be hung up if rexecd crashes",
			"op", "rexec", "pid", p.pid, "err", err)
	}
}

// add adds p to the table.
func (pt *processTable) add(p *process) {
	pt.mu.Lock()
	fenced := pt.fenced != ""
	p.inode = inodeOf(p.pidfd)
	exit, early := pt.running.Add(p.pid, p, sys.Boottime())
	pt.mu.Unlock()
	poll.Wake(pt.added)
	if early {
		pt.ended(p, exit)
	}
	if own, _ := proc.RelativesOf(p.pid); p.group != 0 && !early && pt.parentWaits(own.Parent) {
		pt.watchExit(p)
	}
	if fenced && p.guest { // the node was fenced after enter
		pt.killGuests()
	} else if p.guest { // its cgroup may be new
		pt.lease.enforce()
	}
}

// forgetExits discards the reports of earlier processes with the PID of a new one.
func (pt *processTable) forgetExits(pid int32) {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	pt.running.Forget(pid)
}

// has reports whether p is in the table.
func (pt *processTable) has(p *process) bool { return pt.lookup(p.pid) == p }

func (pt *processTable) lookup(pid int32) *process {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	return pt.running.Lookup(pid)
}

// release exempts p from killGuests.
func (pt *processTable) release(p *process) {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	p.guest = false
}

// forget stops tracking a process that has become an ordinary process of this node.
func (pt *processTable) forget(p *process) {
	pt.mu.Lock()
	if pt.running.Lookup(p.pid) == p {
		pt.running.Remove(p.pid)
	}
	pt.mu.Unlock()
	pt.nodeLink.setPlaced(p.pid, false)
	pt.records.Drop(p.pid)
}

// ended handles the exit of a process that has been removed from the table.
func (pt *processTable) ended(p *process, e proc.Exit) {
	p.used = usage.Of(e, p.pidfd)
	if p.group != 0 {
		pt.c.Places.Release(p.pid)
		pt.nodeLink.setPlaced(p.pid, false)
		pt.placedExited(p, e.Status)
	}
	p.post(e.Status)
	pt.records.Drop(p.pid)
}

// report handles an exit, stop or continuation reported by PID 1 or by Places. It does not block.
func (pt *processTable) report(e proc.Exit) {
	if lifecycle.Ended(e.Status) {
		pt.watchers.end(e.PID, &e.Status)
	}
	pt.mu.Lock()
	p := pt.running.Report(e, sys.Boottime())
	pt.mu.Unlock()
	switch {
	case p == nil:
	case lifecycle.Ended(e.Status):
		pt.ended(p, e)
	default:
		p.post(e.Status)
		pt.stateChanged(p)
	}
}

// watchExit watches a command whose real parent is here, so that no placeholder reports its exit.
func (pt *processTable) watchExit(p *process) {
	const reportTime = 200 * time.Millisecond
	pt.tasks.Go(func() {
		if !poll.WaitExit(p.pid, pt.ctx.Done()) {
			return
		}
		// A surrogate or PID 1 reports the status when it reaps the process. Any other parent has the status already,
		// which is enough.
		ws, _ := proc.Zombie(p.pid)
		poll.Until(pt.ctx, reportTime, func() bool { return !pt.has(p) || ws != 0 })
		pt.mu.Lock()
		first := pt.running.Lookup(p.pid) == p
		if first {
			pt.running.Remove(p.pid)
		}
		pt.mu.Unlock()
		if first {
			pt.ended(p, proc.Exit{PID: p.pid, Status: ws})
		}
	})
}

// adoptChildren watches the children that arrived before their parent.
func (pt *processTable) adoptChildren(children []*image.Child) {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	for _, c := range children {
		if p := pt.running.Lookup(c.Pid); p != nil {
			pt.watchExit(p)
		}
	}
}

// represents reports whether c is the command that delivers terminal signals to its process group on this node. Only
// one does, so that each member gets a signal once.
func (pt *processTable) represents(c *command) bool {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	for p := range pt.running.All() {
		if p.group == c.identity.Group && (p.pid < c.p.pid || c.migrated.Load() != nil) {
			return false
		}
	}
	return true
}

// killGuests kills all processes that run for other nodes.
func (pt *processTable) killGuests() {
	err := pt.c.Guests.Kill()
	if err == nil {
		return
	}
	pt.log.Error("cannot kill the commands of other nodes", "op", "cgroup.kill", "err", err)
	pt.mu.Lock()
	defer pt.mu.Unlock()
	for p := range pt.running.All() {
		if p.guest {
			p.kill()
		}
	}
}
