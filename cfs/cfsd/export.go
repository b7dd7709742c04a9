package cfsd

import (
	"context"
	"sync/atomic"
	"time"

	"ssi/cfs/internal/stall"
	"ssi/cfs/server"
	"ssi/internal/id"
)

// stallPoll is how long the daemon waits for a server whose disk is stalled.
const stallPoll = 20 * time.Millisecond

// export is a running server.
type export struct {
	server   *server.Server
	stop     context.CancelFunc
	stopping bool          // used only by follow
	done     chan struct{} // closed when the disk can be unmounted
	conns    connections

	silent atomic.Int64              // a time.Duration; see watchDisk
	turn   chan struct{}             // holds a value unless a function of withServer is running
	nodes  atomic.Pointer[[]id.Node] // the last result of sessions
}

func (e *export) stalled() bool { return time.Duration(e.silent.Load()) >= stall.Threshold }

// await receives from c. It gives up and returns false if the disk is stalled.
func (e *export) await(c <-chan struct{}) bool {
	for {
		select {
		case <-c:
			return true
		case <-time.After(stallPoll):
			if e.stalled() {
				return false
			}
		}
	}
}

// withServer runs f, which takes the server's lock, and reports whether f has returned. The server may hold that lock
// while its disk hangs, which must not block the clients and the other servers. In that case f runs later or never.
func (d *daemon) withServer(e *export, f func()) bool {
	if !e.await(e.turn) {
		return false
	}
	done := make(chan struct{})
	d.wg.Go(func() {
		f()
		e.turn <- struct{}{}
		close(done)
	})
	return e.await(done)
}

// sessions returns the nodes that have a session. If the server is blocked, they are the last known ones.
func (d *daemon) sessions(e *export) (nodes []id.Node, current bool) {
	current = d.withServer(e, func() {
		now := e.server.Nodes()
		e.nodes.Store(&now)
	})
	return *e.nodes.Load(), current
}

// unresponsive returns the clients that should be expelled. A server that cannot serve blames none.
func (d *daemon) unresponsive(e *export) []id.Node {
	var nodes []id.Node
	if e.stalled() || e.conns.muted() || !d.withServer(e, func() { nodes = e.server.Unresponsive() }) {
		return nil
	}
	return nodes
}
