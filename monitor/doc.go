// Package monitor gathers what there is to see of a cluster: for the web view, Prometheus, `ssi doctor --cluster` and
// `ssi support`. Each node answers for itself, and any node asks the others.
//
//	overview.go   what all nodes know alike
//	card.go       what the web view shows of one node
//	history.go    the last hour of this node
//	facts.go      versions, certificates and disks
//	metrics.go    all of it as numbers
//	peers.go      the side that asks
//
// It asks its own daemon as a command does, by the local socket. While nobody looks, nothing crosses the network.
//
// Goroutines: Run takes the samples of the history; a question to all nodes has one for each, and waits for them.
// Locks: history.mu and census.mu, both leaves.
//
// Limits: a node has askTime to answer; a card has at most MaxProcesses processes, with maxCommand bytes of each.
//
// It must never change anything but by Peers.Migrate, or touch a file system that another node serves.
package monitor
