// Package port makes a real server of every node on which something listens on a registered port, and gives each
// node the table of all of them (package table).
//
// The registry has the rules, which say what is registered, and an offer of each node: its listeners on such ports.
// An offer names the life that made it, and counts only while the membership has that life: nobody needs to clean up
// after a death.
//
// Who listens is what sock_diag(7) says in the daemon's network namespace. So it does not matter who made a socket or
// when, and the listener of a process that has moved counts at its owner, where package steer keeps it. The kernel's
// events only say when to ask again. They come by perf_event_open(2), which unlike an instance of tracefs leaves
// nothing behind when the daemon is killed. Where there are none, it asks every pollTime.
//
//	rules.go, units.go        what is registered: by people, and by services
//	sockets.go, events.go     who listens here; when that may have changed
//	offer.go, check.go        what this node says of itself; the check by a connection
//	service.go, weights.go    the table
//	control.go                the methods of the local socket
//
// Goroutines, all ended when Run returns: one makes the table and one the offer. Only while ports are registered: one
// watches each protocol, one asks for the loads if this node directs, and one with maxChecks helpers makes the checks.
// Service.mu is a leaf.
//
// Limits: maxRules rules; maxListeners listeners in an offer, the lowest ports; offerBurst offers at once and then one
// every offerEvery; a tenth of the time for asking the kernel; maxListed servers in an answer.
//
// It must never touch a program or its sockets, offer a listener that only loopback reaches, or run anything
// periodically while no port is registered.
package port
