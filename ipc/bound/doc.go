// Package bound lets the programs of all nodes reach a unix socket with a path on CFS.
//
// The socket's home is the node that has bound it, where all is the kernel's. On another node the role cfs tells of a
// connect(2) or sendto(2) before the kernel looks for the socket (package special). The home connects as the caller,
// and its errno is the caller's. If that works, a proxy is bound to the same inode here, by the name and as the
// process that listens there; the kernel finds that one, and what it accepts is joined with the connection that is
// waiting (package relay). A proxy for datagrams is the end of one link, for all senders.
//
// A listener that follows its process is bound to the same inode, too, and its node is the home then (adopt.go).
//
// Nothing is stored: the nodes are asked which is the home, and a proxy remembers it.
//
// # Goroutines and locks
//
// Each proxy has one, and one for each connection that it was not told of; Run waits for them. sockets.mu guards the
// table, and comes after proxy.mu, which is not held while another node is waited for.
//
// # Limits
//
// maxProxies proxies. One for connections is closed after idleTime, and a connection that nobody has taken by then.
//
// It must never give a process the connection that was made for another one.
package bound
