// Package member holds the cluster membership: the nodes, which of the eight states each is in, the leader (Init in
// identifiers), and a numbered history of changes.
//
// The membership is a pure, deterministic state machine that package core replicates: the same commands in the same
// order give a byte-identical State on every node. It has no clock (commands carry the leader's wall time),
// goroutines, locks or I/O, and must never depend on map order.
//
// Every change of a node's state or of the leader is a Transition. Transitions are numbered consecutively
// (id.Epoch).
//
// Limits: the latest MaxHistory transitions are kept; strings are truncated to the lengths in limits.go; node
// numbers range from 1 to id.MaxNode.
package member
