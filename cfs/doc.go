// Package cfs manages the root file system that the machines of a cluster share.
//
// A node with root = "nfs" in ssi.toml either exports its own root through the kernel's NFS server (package nfsd) or
// names a root on external servers (NFS, CephFS). It records the location in the registry. A machine whose own root is
// in memory, such as a network-booted machine, uses the shared root for user processes: logins and programs started by
// other nodes. ssi itself stays in memory, so the machine can be reached and repaired if the shared root fails.
//
// With root = "cfs", the cfs daemon (package cfsd) serves the root instead, and users on the exporting node access it
// through CFS like all others (serveCFS). The same applies to every disk that a node mounts clusterwide (diskLook).
// The node daemon tells the cfs daemon what to run and which nodes are alive (Watch, Fence, Gone), and creates the
// mounts. If two nodes can reach a disk, its server can be moved on request (move), in steps recorded in the registry
// (mover). Another node takes over a mirror, or a disk with persistent reservations, when its server dies
// (takeover.go). The root can be on such a disk (root_storage.go); the first machine copies its own root there once
// (root_copy.go).
//
// The root can also be a GFS2 file system on a shared disk, for which package dlm provides locking and fencing.
//
// Each machine overlays the shared root with its node-local paths, which come from a table (places) and from
// mklocalfile (MakeLocal). Mounts made by users on one node are repeated on all nodes (enforce). Each node mounts its
// own lines of /etc/fstab (mountLines) and exports its disks through its own NFS server (diskServer). The kernel also
// loads modules from the shared root (offerModules).
//
// # Goroutines and locks
//
// Run exports or mounts the root. It starts one goroutine that maintains the mounts once users are in the shared root,
// and one for the tunnel between nodes if needed. Both exit before Run returns. Watch has one goroutine for the mover
// and one that reports moved servers to the cfs daemon. Root.mu guards the state reported by Status, MountStatus and
// CFSStatus, and opening.mu guards an error. Both are leaf locks.
//
// # Limits
//
// There are at most maxHosts addresses per server and maxMounts clusterwide mounts. Failed operations are retried at
// intervals of at most 30 s. Setting up a mount or the tunnel may take openTime. A server move waits freeTime for the
// kernel to release the disk and takeTime for the target node.
//
// The package must never:
//
//   - access the shared root from outside the users' mount namespace, where an unavailable server would block the node
//     daemon;
//   - let a machine that is not a node mount the root;
//   - write directly to the file system underneath a CFS server;
//   - mount a disk that another machine may have mounted and can write to.
package cfs
