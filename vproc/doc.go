// Package vproc implements the cluster's process space: a single process list and PID space across all nodes.
//
// Open assembles the subsystems that run in the node daemon: this node's PID range (package window), remote execution
// (rexec), the process list (proctab), system calls on remote processes (gate, remote, ptrace), and the back end of
// the clusterwide /proc (procfs). PrepareUsers and Enter move a thread, and everything that it starts, into the
// process space. RunRexecd runs the rexecd daemon.
//
// Package place must be the only source of a process's location. Code in this package must never act on ssi's own
// daemons and subprocesses (daemons.go).
//
// All goroutines belong to the subsystems; Serve and Close wait for them. All locks are leaf locks.
package vproc
