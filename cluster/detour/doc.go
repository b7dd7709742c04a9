// Package detour keeps each node's first address reachable when the first interconnect fails.
//
// WireGuard, DLM, DRBD, NFS and IPVS know one address per node. While that address does not answer on its own network,
// the package routes it through the node's address on another interconnect. Linux accepts packets for a local address
// on any interface, so open connections continue. See decision 0085.
//
// Nodes test each network with UDP echoes between their cluster ports. The sockets are bound to their interfaces, so
// that detours do not affect them. An echo takes both directions, so both nodes reach the same decision.
//
//	choice.go   the pure decision for one peer
//	echo.go     the sockets
//	router.go   the main loop and the routes
//
// Router.Run is the main loop. It starts one goroutine per socket, and waits for them. Router.mu is a leaf lock.
// Routes outlive the daemon, and the next one adopts them.
//
// Limits: one route per peer; two echoes per second to each peer on a healthy network. The first network and the
// detour must be on-link and have the same IP version. A node with one interconnect does nothing.
package detour
