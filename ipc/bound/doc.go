// Package bound makes a Unix socket that is bound to a path on CFS reachable from all nodes.
//
// A socket's home node is the node that bound it; there the kernel handles everything. On other nodes, the cfs daemon
// reports a connect(2) or sendto(2) before the kernel looks up the socket (package special). The home node connects
// with the caller's credentials, and the caller receives any resulting errno. On success, a local proxy is bound to
// the same inode, with the name and process identity of the real listener. The kernel finds the proxy, and the
// connection that the proxy accepts is joined to the waiting remote connection (package relay). A datagram proxy uses
// a single link for all senders.
//
// A listener that migrates with its process is also bound to the same inode, and its new node becomes the home node
// (adopt.go).
//
// The package queries the nodes to find the home node, and the proxy caches the result. The next daemon takes over
// the proxies and the connections that are being made (attempt.go, recovery.go).
//
// # Goroutines and locks
//
// Each proxy has one goroutine, plus one per unannounced connection; Run waits for them. sockets.mu guards the table
// and is acquired after proxy.mu. proxy.mu is not held while waiting for another node.
//
// # Limits
//
// There are at most maxProxies proxies. Idle connection-oriented proxies and unclaimed connections are closed after
// idleTime.
//
// The package must never give a process a connection that was made for a different process.
package bound
