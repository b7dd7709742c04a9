// Package cfs selects and sets up the root file system that the machines of a cluster share.
//
// A node with root = "nfs" in ssi.toml exports its own root through the kernel's NFS server (nfsExporter). With root =
// "cfs", the cfs daemon (package cfsd) serves the root instead, and users on the exporting node access it through CFS
// like all others (cfsExporter). The root can also be on external servers (NFS, CephFS), on a disk with a [[storage]]
// table, or on a GFS2 disk, for which package dlm provides locking and fencing. In each case, one node records the
// location in the registry (publisher).
//
// A machine whose own root is in memory, such as a network-booted machine, mounts the shared root for user processes:
// logins and programs started by other nodes (importer). ssi itself stays in memory, so the machine can be reached and
// repaired if the shared root fails.
//
// Root chooses among these types, and connects the node daemon to the packages that do the remaining work (wire.go):
//
//   - mounts: node-local paths, /etc/fstab and clusterwide mounts;
//   - storage: moves, takeovers and mirrors;
//   - internal/supervise: control of the cfs daemon;
//   - internal/catalog: the registry records;
//   - internal/kernelnet: node addresses and the tunnel.
//
// NamedLock implements `ssi lock` with byte-range locks on a file in the shared root.
//
// # Goroutines and locks
//
// Run exports or mounts the root. It starts one goroutine for mirrors, one for the iSCSI login, one that maintains the
// mounts once users are in the shared root, and one for the tunnel if needed. Watch starts one for moves and one for
// network paths. Both wait for their goroutines. reporter.mu guards the status and is a leaf lock.
//
// # Limits
//
// A failed setup is retried at intervals of at most maxRetryDelay.
//
// The package must never:
//
//   - access the shared root from outside the users' mount namespace, where an unavailable server would block the node
//     daemon;
//   - let a machine that is not a node mount the root;
//   - write directly to the file system underneath a CFS server.
package cfs
