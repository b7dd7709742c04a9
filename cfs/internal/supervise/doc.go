// Package supervise is the node daemon's side of the cfs daemon (package cfsd). Supervisor passes membership and
// fencing on to the cfs daemon and polls its health. Leases passes on the node's lease and expels unresponsive
// clients. Flusher extends sync(2) to all nodes. Warnings reports problems that do not stop CFS.
//
// Leases.Run starts two goroutines, and a flush starts one per node; both wait for them. Supervisor.mu and Leases.mu
// guard status reports and are leaf locks.
//
// Membership callbacks must never wait longer than quickTimeout for the cfs daemon. A flush has no time limit.
package supervise
