// Package monitor collects cluster status for the web view, Prometheus, `ssi doctor --cluster` and `ssi support`.
// Each node reports its own data, and any node can query the others.
//
//	overview.go   state that is the same on all nodes
//	card.go       the web view's summary (card) of one node
//	history.go    this node's samples for the last hour
//	facts.go      versions, certificates and disks
//	metrics.go    the same data as metrics
//	peers.go      the client that queries other nodes
//
// Like a command, the package queries its own daemon through the local socket. It causes network traffic only on
// request.
//
// Goroutines: Run samples the history. A query to all nodes starts one goroutine per node and waits for them.
// history.mu and census.mu are leaf locks.
//
// Limits: a node must answer within askTime. A card lists at most MaxProcesses processes, with maxCommand bytes of
// each command.
//
// The package must never change anything except through Peers.Migrate, or access a file system served by another
// node.
package monitor
