// Package iod is the role iod, which does the input and output of programs with other nodes, and the node daemon's
// side of it (Control). What the role does is in its parts: the packages below ipc and devfs, which node puts
// together. This one gives them a Host.
//
// The role is a process of its own so that nothing of that passes the node daemon or ends with it. It has a transport
// of its own (package ics), whose connections go to the cluster's one port and begin with the byte Apart; the daemon
// there passes the descriptor on. The daemon also passes on the system calls of IPC that the gate has caught
// (gate.Desk), and tells who the members are. PID 1 keeps all three ways, so either side may be killed.
//
// A node of an earlier version, or whose PID 1 is, has no such role: its programs' calls stay in its kernel, and
// Host.Call tells the others so.
//
// # Goroutines and locks
//
// Run has one for each part, one that follows the daemon, and those of the transport, the desk and the local socket;
// it waits for them up to endTime. Control has none. Host.mu is a leaf.
//
// # Limits
//
// streamsPerPeer bulk streams and callsPerConn calls with each node; Host.Call gives up when this node has had no
// cluster for fencedTime.
//
// The role must never install the gate's filter or execute a program, whose child would have its descriptors
// meanwhile; nor touch, in a goroutine that they wait for, a file or a page that it serves itself.
package iod
