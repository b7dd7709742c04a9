// Package upgrade replaces ssi on a running node without terminating user processes. `ssi upgrade` upgrades the
// nodes one at a time; package release verifies and unpacks its input.
//
//	stage.go     receives the binary and checks that it starts and accepts the node's configuration
//	turn.go      lets one node upgrade at a time; the leader temporarily transfers leadership
//	install.go   installs the new binary at the path of the running one
//	switch.go    asks PID 1 to try the binary (keeper.Client.Try); the next node daemon then asks PID 1 to
//	             execute it, or rolls back
//	status.go    reports which binary each daemon runs
//
// A switch outlives the requesting command and several daemon restarts, so all its state is in a file in
// keeper.RunDir.
//
// Goroutines: Run performs the switch; handlers run in their servers' goroutines. Agent.busy is held while a binary
// is staged or a switch begins, and no caller blocks on it. sums.mu is a leaf lock.
//
// Limits: the binary has at most api.MaxProgram bytes and must arrive within stageTime. Each step of a switch times
// out after stepTime.
//
// The package must never install a binary that has not passed Preflight on this node, or depend on the new binary to
// roll back.
package upgrade
