// Package shared makes sockets with node-local names reachable from all nodes. It handles abstract unix(7) names,
// paths in /run and /tmp, and TCP ports on loopback addresses.
//
// Each node scans its sockets and offers those that match the sharing rules to the other nodes. A node that has no
// socket with an offered name binds a proxy to that name, and package relay forwards the proxy's connections. A name
// served by several nodes stays node-local and has no proxy.
//
//	rules.go     the sharing rules
//	control.go   storage of the rules in the registry, by the node daemon
//	scan.go      listing local sockets
//	offers.go    offered sockets and connections to them
//	peers.go     the exchange of offers
//	proxies.go   the set of proxies
//	proxy.go     a running proxy
//	files.go     proxies bound to a path
//	calls.go     bind(2), which displaces a proxy and publishes an abstract name
//	rebind.go    listeners that arrive or leave with a job
//	owners.go    finding the process that listens on a socket
//
// # Goroutines and locks
//
// One goroutine runs the main loop (scan, offer, bind proxies), one watches the rules, and one watches membership.
// There is also one per remote node, per proxy, and per connection not yet relayed. Run waits for them.
// Sockets.placing is acquired before Sockets.mu, which is a leaf lock.
//
// # Limits
//
// The package allows maxRules rules and maxOffers offers per node, of which a non-root user may have maxUserOffers. At
// most maxDialing connections per proxy wait for the remote node. bind(2) fails if a node does not answer within
// publishTime.
//
// The package must never offer a proxy, follow a symbolic link, remove a socket that is in use, or connect with any
// identity but the client's.
package shared
