// Package iod implements the iod daemon, which performs inter-node I/O for user programs, and the node daemon's
// interface to it (Control). The work is done by subsystems (Part): the packages under ipc and devfs, which package
// node assembles. This package provides them with a Host.
//
// iod is a separate process so that its I/O bypasses the node daemon and survives that daemon's exit. It has its own
// transport (package endpoint), whose connections begin with the byte Apart. The node daemon also forwards the IPC
// system calls that the seccomp supervisor intercepts to iod's syscall dispatcher (gate.Desk). PID 1 keeps the
// channels between the two open, so either daemon may be killed.
//
// A node has no iod if it or its PID 1 runs a version without one. Its kernel then handles the calls locally, and
// Host.Call reports this to other nodes.
//
// For an upgrade, iod exits between critical sections (retire.go, sections.go).
//
// # Goroutines and locks
//
// Run starts a goroutine per subsystem, one that receives updates from the node daemon, and those of the transport,
// the dispatcher and the local socket. It waits up to endTime for them. Control has no goroutines. Host.mu is a leaf
// lock.
//
// # Limits
//
// Each peer is limited to streamsPerPeer bulk streams and callsPerConn calls. Host.Call fails once this node has
// been out of the cluster for fencedTime.
//
// iod must never install the seccomp filter, or execute a program from a thread that has its descriptors.
// It must never access a file or page that it serves from a goroutine that is needed to serve it.
package iod
