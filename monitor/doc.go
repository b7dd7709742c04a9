// Package monitor collects cluster status for the web view, Prometheus, `ssi doctor --cluster` and `ssi support`.
// Each node reports its own data, and any node can query the others.
//
//	overview.go   state that is the same on all nodes
//	card.go       the web view's summary (card) of one node
//	history.go    this node's samples for the last hour
//	facts.go      versions, certificates, disks and services
//	paths.go      unreachable peers and packet loss
//	events.go     failures and moves of services
//	examine.go    the input of package health
//	checkup.go    the same with one call per node, for polling
//	command.go    commands for the web view
//	metrics.go    the same data as metrics
//	peers.go      the client that queries other nodes
//
// Like a command, the package queries its own daemon through the local socket. It causes network traffic only on
// request.
//
// Goroutines: Run starts one for the history. A query to all nodes starts one per node and waits for them.
// history.mu, census.mu and paths.mu are leaf locks. serviceLog.mu is held while the local registry is read.
//
// Limits: a node must answer within askTime. A card lists at most MaxProcesses processes, with maxCommand bytes of
// each command.
//
// The package must never change anything except through Peers.Migrate and Monitor.Command, or access a file system
// served by another node.
package monitor
