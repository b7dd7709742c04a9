// Package cfsd implements the cfs daemon, which runs a node's CFS clients (package client) and the servers for its
// disks (package server). Control is the node daemon's interface to the cfs daemon.
//
// The node daemon makes the decisions and the cfs daemon carries them out. The entire configuration is a Plan, which
// PID 1 stores with the clients' files, so either daemon or both can be killed and restarted. The node daemon writes
// the plan and calls Heed on the cfs daemon's socket. The cfs daemon attaches each file system under Dir, and the node
// daemon bind-mounts it from there for users. When a server moves, its file system keeps its name and its clients; the
// plan assigns the server and the disk to another node.
//
// # Connections
//
// A connection goes to the cluster's single port and starts with ics.Apart. The receiving node daemon passes the
// descriptor to its cfs daemon. A TLS 1.3 handshake with the node certificates follows, then a frame with the file
// system name, and a frame with the reason for refusal, which is empty on success. The daemon serves only live nodes
// and evicts the sessions of all others. A fenced node opens no connections. The client on the server's own node uses
// a socketpair.
//
// PID 1 also stores the connections, so that a restarted cfs daemon can shut them down. The descriptors of a killed
// daemon may stay open until then, which would leave its peers waiting. The listeners that delay sync(2) and
// umount(2) are stored with them (listeners.go).
//
// # Leases
//
// The node daemon writes each renewal of its membership lease to a file, which the clients compare with the clock
// (lease.go). The node daemon also polls the servers for unresponsive nodes and asks the cluster to expel them.
//
// # Hung disks
//
// A server may hold its lock while it waits for its disk. Once the disk has completed no request for stallTime
// (stall.go), the daemon no longer waits for that server (export.go) and reports the disk to the node daemon. For this
// each server has up to three more goroutines: one watches the disk, one probes it, and one waits for the lock.
//
// # Priority
//
// The daemon runs at niceValue in a session of its own, because programs wait for it (priority.go).
//
// # Shutdown
//
// SIGTERM has the same effect as a crash, unless the machine is shutting down (keeper.EndMark). In that case the
// clients flush their data, the servers close, and the stored files are released. A client that gives up on flushing
// records the data loss (leave.go).
//
// # Goroutines and locks
//
// Run starts one goroutine that applies the plan, one for the lease's alarm, and one for each call, client, server,
// listener, departing client and served connection. It waits up to endTime for all of them. Control.Recall starts
// one per file system and waits for them. listeners.mu is acquired before all other locks.
// daemon.mu, daemon.heeding and Control.mu are never held across a call to another node. daemon.heeding is acquired
// before daemon.mu.
//
// # Limits
//
// A plan has at most MaxMounts file systems and maxPlan bytes. A connection must be established within handshakeTime
// and may be silent for silentTime. The node daemon limits the number of handshakes.
//
// The cfs daemon must never fork or access a file on CFS. It must never wait for the node daemon, which does access
// such files.
package cfsd
