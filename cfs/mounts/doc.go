// Package mounts builds and maintains the mount namespace of user processes on a node that uses the shared root.
//
//   - Namespace gives the node daemon access to that namespace, and SwitchRoot replaces its root.
//   - MountLocalPaths overlays the root with node-local paths. MakeLocal adds such a path.
//   - Enforcer repeats each node's mounts and unmounts on all nodes, and mounts this node's Fstab lines.
//   - Mounter mounts CFS file systems and hands local disks to the cfs daemon. With other kinds of root, NFSDisks
//     exports the disks instead. A subprocess moves the submounts of a disk behind a gate (uncoverTree).
//   - Enforcer.Track and Enforcer.Await make a mount wait until all nodes have it.
//   - Unmounter and Guards make umount(2) wait until the writes of all nodes are on the disk.
//   - Modules and LockManager load the kernel modules that mounts need.
//
// # Goroutines and locks
//
// Enforcer.Run starts one goroutine per pending mount or unmount, and Guards.Update at most one per disk. Nothing
// waits for them, because the kernel may block them on an absent server. Guards has one semaphore per disk, and no
// goroutine holds two of them. Guards.mu and Enforcer.mu are leaf locks.
//
// # Limits
//
// Mounts are compared every pollInterval, and a failed mount is retried after retryDelay. An fstab line may take
// fstabTimeout.
//
// The package must never start a program of the shared root directly from the node daemon, which an absent server
// would block, or repeat on other nodes the unmounts of a machine that is shutting down.
package mounts
