package rexec

import (
	"net"
	"time"
)

// retireTime is how often a daemon that is to retire looks whether it can.
const retirePoll = 200 * time.Millisecond

// lookSoon has the loop that accepts do that: nothing begins meanwhile.
func scheduleRetireCheck(l net.Listener) {
	_ = l.(*net.UnixListener).SetDeadline(time.Now().Add(retirePoll)) // or it is closed
}

// unused reports whether no process would notice the end of the daemon.
func (d *Daemon) unused() bool {
	d.mu.Lock()
	has := int(d.conns.Load()) + d.runner.commands + len(d.procs.running) + len(d.sessions.byToken) + len(d.callers.byPID) + len(d.forwarders.active) +
		len(d.intermediates.byPID) + len(d.intermediates.expected)
	d.mu.Unlock()
	return has == 0 && !d.migrations.InUse() && (d.c.Places == nil || !d.c.Places.InUse())
}
