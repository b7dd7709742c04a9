// Package synchook makes sync(2) and syncfs(2) wait for the server of a FUSE file system. The kernel sends FUSE_SYNCFS
// only to virtiofs and, since Linux 6.18, to fuseblk mounts.
//
// Hook keeps a hidden inode of the mount dirty. The kernel writes dirty inodes with SETATTR, and syncfs waits
// for the reply. So does sync on Linux 6.12. Newer kernels do not wait in sync, so Listener adds an empty fuseblk
// mount that receives FUSE_SYNCFS. ListenForUnmount uses such a mount to delay umount(2).
// See docs/decisions/0054-sync.md.
//
// All of them can block every sync(2) of the kernel. Do not use them in a container.
//
// # Goroutines and locks
//
// The package starts no goroutines: Hook.Run and Listener.Serve run in the caller's. Hook.filesMu is held across
// system calls on the hidden files, so Hook.Handle never takes it.
package synchook
