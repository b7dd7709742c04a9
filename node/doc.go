// Package node implements the node daemon, which makes this machine a cluster member and assembles its subsystems.
//
// Run is the entry point. It waits for the network (package host), joins the cluster if the node has no certificate
// yet (join.go), assembles the subsystems and serves until it is asked to leave. assemble.go lists the subsystems; a
// new subsystem needs one Part there and its own directory.
//
// # Goroutines and locks
//
//	serve          starts one goroutine per subsystem that has a Run, plus three of its own, and waits for them
//	assembly.mu    held while subsystems are notified that the node is serving or fenced; their callbacks must
//	               return quickly and must not call the assembly
//
// The daemon may be killed and restarted at any time. State that must survive is in PID 1's file descriptor store
// (package keeper) or in keeper.RunDir. Each subsystem cleans up after its previous instance.
package node
