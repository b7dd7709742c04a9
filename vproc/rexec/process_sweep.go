package rexec

import (
	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/vproc/rexec/lifecycle"
)

// sweep ends the processes whose exit report is lost, until the daemon ends. It sleeps while the table is empty.
func (pt *processTable) sweep() {
	for {
		select {
		case <-pt.ctx.Done():
			return
		case <-pt.added:
		}
		for remain := true; remain && retry.Pause(pt.ctx, lifecycle.SweepInterval) == nil; {
			remain = pt.sweepOnce()
		}
	}
}

// sweepOnce reports whether any processes remain.
func (pt *processTable) sweepOnce() bool {
	if !pt.nodeLink.connected() || pt.lease.lapsedWithin(0) { // the reports may be waiting for the node daemon
		return true
	}
	pt.mu.Lock()
	ended := pt.running.Sweep()
	remain := pt.running.Len() > 0
	pt.mu.Unlock()
	for _, e := range ended {
		p := e.Process
		if e.HasStatus {
			pt.log.Info("a command has ended without an exit report; using the status in its pidfd", "op", "rexec",
				"pid", p.pid)
		} else {
			pt.log.Warn("the exit report of a command is lost", "op", "rexec", "pid", p.pid)
			p.statusLost, e.Status = true, unix.WaitStatus(unix.SIGKILL)
		}
		pt.ended(p, proc.Exit{PID: p.pid, Status: e.Status})
	}
	return remain
}
