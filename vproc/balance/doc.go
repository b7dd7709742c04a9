// Package balance decides where programs should run. It contains the decision logic of load levelling and has no
// clock, goroutine, lock or I/O. Its callers, packages leveller and launch, serialise calls.
//
// A Table holds the loads that the nodes have reported. All decisions compare one number, a task's effective speed
// (pace) on a node: the node's CPU speed times the share of a CPU that each runnable task gets there.
//
// A Chooser places new programs, and a Balancer migrates running programs. Each node has its own instances and decides
// independently. A Balancer simulates the migrations of all nodes in an agreed order and performs only its own, so
// that several busy nodes do not claim the same spare capacity.
//
// Migrations are rate-limited to a burst of MaxMoves, then one every moveEvery. A Chooser tracks at most maxPlacements
// placements. Per-process state is dropped when the process exits, or some time after it was last seen running.
//
// The package must never compare the clocks of two nodes or send work to a node whose report is invalid.
package balance
