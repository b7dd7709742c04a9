// Package proctab implements the cluster's process list. It lists the processes of all nodes, signals and renices them
// with the caller's credentials, and reports node loads.
//
// Both of its servers run in the node daemon. Node answers other nodes (the service ssi.vproc.Processes in
// processes.proto) from the proc(5) of this node's PID namespace. Local answers local commands (the ssi.process.*
// methods of internal/api). Local queries all nodes in parallel with separate deadlines, so only the entries of an
// unresponsive node are missing.
//
// # Permissions
//
// As on Linux, any user may list processes. A process's environment is never read. A helper process (sys.Deputize)
// signals and renices with the caller's user and groups, and with the caller's capabilities if the caller is root. The
// kernel that owns the target therefore checks permissions, including for ssi's own daemons. The kernel identifies the
// caller on the local socket (api.Peer), and nodes trust each other.
//
// # Process location
//
// A PID lies in the PID range of its home node (id.PID.Home). A request for a process that runs elsewhere goes first
// to the home node, which returns the location (Places), and then to that node. A request to locate, signal or renice
// a process waits while it is in transit (place.Search). Listings and requests to a group follow the processes that
// migrate meanwhile (place.Moves). Surrogates and placeholder processes are never listed or acted on.
//
// A process group may span nodes, so operations on a group go to all nodes. PIDs in range 0 (PID 1, ssi's daemons, and
// processes started before the node joined) are node-local and are addressed on their node.
//
// # Goroutines and locks
//
// Node has one goroutine that samples the load every samplePeriod until Close. Each call to Local starts one goroutine
// per queried node and waits for them. Reader.mu and loadMeter.mu are leaf locks and are never held across a call out
// of the package.
//
// # Limits
//
// The package allows api.MaxPIDs targets per call, api.MaxArgs bytes per command line, maxListings concurrent listings
// per node, batchSize processes per message, and maxProcesses processes per node. Users have shares of the listings,
// and wait when theirs is used up.
//
// The package must never follow the entries that a process controls (exe, cwd, environ, fd), signal PID 0 or -1, or
// act on a process whose start time differs from the one that the caller supplied.
package proctab
