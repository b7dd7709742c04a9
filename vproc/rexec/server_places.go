package rexec

import (
	"sync"

	"ssi/internal/id"
	"ssi/vproc/place"
)

// locator updates the locations of surrogates' processes from the state of their relays.
//
// A surrogate can have several relays at once: after a migration or an abandoned attempt to reconnect, the old relay
// may end long after the new one has started. Only the relay that the command has answered last is authoritative.
type locator struct {
	places *place.Table

	mu     sync.Mutex // held while places is changed
	latest map[id.PID]*relay
}

func newLocator(places *place.Table) *locator {
	return &locator{places: places, latest: map[id.PID]*relay{}}
}

// connecting records the node to which a surrogate reconnects, unless it has a working relay.
func (l *locator) connecting(pid id.PID, node id.Node) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if r := l.latest[pid]; r == nil || r.migrated.Load() {
		l.places.Away(pid, node)
	}
}

// connected records that the process has answered on r.
func (l *locator) connected(pid id.PID, r *relay) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.latest[pid] = r
	l.places.Away(pid, r.node)
}

// disconnected records the end of a relay.
func (l *locator) disconnected(pid id.PID, r *relay) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.latest[pid] == r {
		delete(l.latest, pid)
	}
}

// forget drops the location of a process that seems to have exited, unless its surrogate has a working relay. If the
// process does exist, the next relay restores the location.
func (l *locator) forget(pid id.PID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.latest[pid] == nil {
		l.places.Back(pid)
	}
}
