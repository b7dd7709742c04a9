// Package cfsd is the role cfs, which runs the clients of a node (package client) and the servers of its disks
// (package server), and the node daemon's side of it (Control).
//
// The daemon decides and the role acts. All that the role has to know is a Plan, which PID 1 keeps beside the files of
// the clients; so either may be killed, or both, and the next one goes on. The daemon writes it and calls Heed on the
// role's socket. The role attaches each file system below Dir, from where the daemon binds it for users.
// When a server moves, its file system keeps its name and its clients: the plan names another node, and gives that
// the disk.
//
// # Connections
//
// They go to the cluster's one port, and begin with ics.Apart; the daemon there passes the descriptor to its role.
// Then come TLS 1.3 with the certificates of the nodes, a frame with the name of the file system, and one with the
// reason of a refusal, which is empty if there is none. Only nodes that are alive are served, and the sessions of all
// others are evicted. A node that is fenced connects to nobody. The client on the server's node has a socketpair.
//
// PID 1 keeps the connections, too, and the next life shuts them down: the descriptors of a role that was killed may
// stay open until then, and its peers would wait.
//
// # Leases
//
// The node daemon writes each renewal of its membership lease to a file, and the clients compare it with the clock
// (lease.go). It also polls the servers for unresponsive nodes, which it has the cluster expel.
//
// # The end
//
// SIGTERM ends the role as a crash does, unless the machine ends (keeper.EndMark). Then the clients store their
// data, the servers close, and the kept files are dropped. A client that gives up records the loss (leave.go).
//
// # Goroutines and locks
//
// Run has one that follows the plan, one for each call, client and server, one for each client that leaves, and one
// for each connection that it serves; it waits for all, up to endTime. Control has none. daemon.mu, daemon.heeding and
// the mu of Control are held over no call to another node; heeding comes before daemon.mu.
//
// # Limits
//
// MaxMounts file systems, maxPlan bytes of a plan, handshakeTime for a connection to begin, silentTime of silence on
// one. How many handshakes there are the daemon bounds.
//
// The role must never fork, never look at a file of a CFS, and never wait for the node daemon, which does.
package cfsd
