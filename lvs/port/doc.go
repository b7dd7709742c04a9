// Package port turns every node with a listener on a registered port into a real server, and gives each node the table
// of all real servers (package table).
//
// The registry stores the rules that register ports, and one offer per node, which lists the node's listeners on those
// ports. An offer names the node incarnation that wrote it and is valid only while that incarnation is a member, so a
// node's death requires no cleanup.
//
// The package finds listeners with sock_diag(7) in the daemon's network namespace, regardless of which process created
// a socket or when. A migrated process's listener counts on the node that owns its address, where package steer keeps
// it. Kernel events only trigger a rescan. They are read with perf_event_open(2), which, unlike a tracefs instance,
// leaves nothing behind if the daemon is killed. If events are unavailable, the package polls every pollTime.
//
//	rules.go, units.go        ports registered by users and by services
//	sockets.go, events.go     local listeners; change notifications
//	offer.go, check.go        this node's offer; health checks by connecting
//	service.go, weights.go    the table
//	control.go                the methods of the local socket
//
// One goroutine builds the table and one builds the offer. While ports are registered, one goroutine watches each
// protocol, one queries loads if this node is the director, and one runs health checks with maxChecks helpers. All
// exit before Run returns. Service.mu is a leaf lock.
//
// The package allows maxRules rules, maxListeners listeners per offer (the lowest ports), and maxListed servers per
// reply. Offers are rate-limited to a burst of offerBurst, then one every offerEvery. Kernel queries take at most a
// tenth of the time.
//
// The package must never modify a program or its sockets, offer a loopback-only listener, or do periodic work while no
// port is registered.
package port
