// Package upgrade replaces ssi on a node that runs, without ending a process. `ssi upgrade` has one node after the
// other do so; package release checks and unpacks what it is given.
//
//	stage.go     the node gets the program, which has to start there and to understand the node's configuration
//	turn.go      one node at a time, and one that holds init lends it to another
//	install.go   the program gets the name of the one that runs
//	switch.go    PID 1 tries it (keeper.Client.Try). The next daemon has PID 1 follow, or puts the former one back
//	status.go    what the roles run
//
// A switch outlives who asked for it, and several daemons: all that they need is in a file of keeper.RunDir.
//
// Goroutines: Run makes the switch; handlers run in those of their servers. Locks: Agent.busy is held while a program
// is staged or a switch begins, and nobody waits for it; sums.mu is a leaf.
//
// Limits: api.MaxProgram bytes, which arrive within stageTime. Each step of a switch has stepTime.
//
// It must never install what has not passed Preflight on this node, or need the new program to go back.
package upgrade
