package rexec

import (
	"errors"
	"net"
	"time"

	"ssi/internal/keeper"
)

// ErrHandOver is the result of Serve when a new version of rexecd can take over all commands. The process must then
// exit at once, without Close.
var ErrHandOver = errors.New("a new rexecd takes over")

// retirePoll is how often a retiring daemon checks whether it can exit.
const retirePoll = 200 * time.Millisecond

// scheduleRetireCheck makes the accept loop do that check after retirePoll, so that no connection can start during it.
func scheduleRetireCheck(l net.Listener) {
	_ = l.(*net.UnixListener).SetDeadline(time.Now().Add(retirePoll)) // fails only if l is closed
}

// unused reports whether no process would notice the end of the daemon.
func (d *Daemon) unused() bool {
	d.mu.Lock()
	has := int(d.conns.Load()) + d.runner.commands + d.procs.running.Len() + d.sessions.byToken.Len() +
		len(d.callers.byPID) + len(d.forwarders.active) + len(d.intermediates.byPID) + len(d.intermediates.expected)
	d.mu.Unlock()
	return has == 0 && !d.migrations.InUse() && (d.c.Places == nil || !d.c.Places.InUse())
}

// beginHandover does the work of PrepareExit if no write is in progress and canHandOver is true.
func (d *Daemon) beginHandover() (begun bool) {
	if !d.journals.calls.TryLock() {
		return false
	}
	if begun = d.canHandOver(); !begun {
		d.journals.calls.Unlock()
	}
	return begun
}

// canHandOver reports whether the next rexecd would resume everything, and no request would fail.
func (d *Daemon) canHandOver() bool {
	if !keeper.CanHandOver(d.c.RunDir) || d.requests.Load() > 0 || !d.migrations.Resumable() {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for c := range d.sessions.byToken.All() {
		if !c.serving.Load() || !c.journal.Resumable() {
			return false
		}
	}
	for _, h := range d.callers.byPID {
		if p := h.state.Progress(); p.Torn() {
			return false
		}
	}
	return d.runner.commands == d.sessions.byToken.Len() // the others end with their connections
}
