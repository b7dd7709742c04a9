package rexec

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/vproc/rexec/lifecycle"
	"ssi/vproc/surrogate"
	"ssi/vproc/usage"
)

// reap collects the state changes of a surrogate's children, and reports whether any children remain. It calls tell
// for children whose home is this node; the others are commands in the table.
//
// Each change is noted before it is collected, so that retell can report it after a crash.
func (pt *processTable) reap(p *surrogate.Process, tell func(childEvent)) bool {
	for {
		child, ws, err := p.NextChild()
		if child <= 0 {
			return !errors.Is(err, unix.ECHILD)
		}
		pt.noteChild(p, childStatus{int32(child), ws})
		before, _ := usage.Read(p.PID)
		used, err := p.Collect(child, ws)
		if err != nil { // the surrogate was killed or released
			pt.reaping.Drop(int32(p.PID))
			return true
		}
		ev := childEvent{childStatus: childStatus{int32(child), ws}}
		if after, _ := usage.Read(p.PID); ws.Exited() || ws.Signaled() {
			// the kernel does not count usage on other nodes
			ev.Used = usage.From(&used).Max(usage.Usage{
				User:   after.Children.User - before.Children.User - usage.Tick,
				System: after.Children.System - before.Children.System - usage.Tick})
		}
		if pt.tellChild(ev, &used, tell); pt.closing() { // the link may have been closed
			return true
		}
		pt.reaping.Drop(int32(p.PID))
	}
}

func (pt *processTable) tellChild(ev childEvent, used *unix.Rusage, tell func(childEvent)) {
	if pt.isHome(ev.PID) {
		pt.cleanUpIPC(ev.PID)
		tell(ev)
		return
	}
	pt.report(proc.Exit{PID: ev.PID, Status: ev.Status, UserTime: used.Utime.Nano() / 1e3,
		SystemTime: used.Stime.Nano() / 1e3, MaxRSS: used.Maxrss})
}

func (pt *processTable) noteChild(parent *surrogate.Process, child childStatus) {
	pidfd, err := unix.PidfdOpen(parent.PID, 0)
	if err == nil {
		err = pt.reaping.Put(int32(parent.PID), pidfd, fmt.Sprint(child.PID, uint32(child.Status)))
		_ = unix.Close(pidfd)
	}
	if err != nil {
		pt.log.Warn("cannot record the state change of a child; a rexecd crash would lose it",
			"op", "rexec", "pid", child.PID, "err", err)
	}
}

// retell reports, without its resource usage, a change that the previous rexecd may not have reported.
// It must precede reap. A second report of an exit has no effect.
func (pt *processTable) retell(parent int32, tell func(childEvent)) {
	pidfd, note := pt.reaping.Open(parent)
	if pidfd == nil {
		return
	}
	_ = pidfd.Close()
	var ev childEvent
	_, err := fmt.Sscan(note, &ev.PID, &ev.Status)
	if r, _ := proc.RelativesOf(ev.PID); err == nil && (r.Parent != parent || !lifecycle.Ended(ev.Status)) {
		pt.tellChild(ev, &unix.Rusage{}, tell)
	}
	pt.reaping.Drop(parent)
}
