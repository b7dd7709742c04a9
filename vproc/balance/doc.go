// Package balance decides where programs should run. It is the pure core of load levelling: it has no clock, no
// goroutine, no lock and no I/O, and its caller keeps the calls apart. Package leveller drives it.
//
// A Table is what the nodes have told of their loads. All decisions compare one number, the pace that a task has on
// a node: the speed of its CPUs, times the share of a CPU that each runnable task gets there.
//
// A Chooser places programs that begin. A Balancer moves those that run. Each node has its own and decides alone; a
// Balancer plays through the moves of all nodes, in an order that all agree on, and makes only its own. So many busy
// nodes do not fill the same room.
//
// Limits: MaxMoves at once, then one every moveEvery; maxPlacements are counted. What is remembered of processes ends
// with them, or a while after they were last seen to run.
//
// It must never compare the clocks of two nodes, nor send anything to a node whose report makes no sense.
package balance
