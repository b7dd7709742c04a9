// Package server is the server of CFS: it gives a directory tree of one local file system to clients (package rpc).
//
// It hands out tokens, and carries out the changes of who holds them. It checks no permissions: the kernel of each
// client does, and clients are nodes of the cluster.
//
// All that another server needs to go on is on that file system, in the directory rpc.StateDir, or with the clients:
//
//	.cfs           has the key that handles are signed with
//	.cfs/orphans   files without a name that may be open, and removed directories that a kernel may have
//	.cfs/mapped    which sessions may store into a mapping of a file that other nodes have open
//	.cfs/NODE      a session: its spare inodes, and its mark, which says how far its changes have come
//
// A client keeps a change until a checkpoint has put it on the disk. A new server grants nothing before all clients
// have replayed theirs, in the order of their stamps, and have claimed what they hold (recovery.go). One whose disk
// fails may leave them to the next without a word (loss.go).
//
// A snapshot is the tree at one point in time, as an archive. While it is sent, each change first has what it destroys
// copied (snapshot_keep.go). If that cannot be done the snapshot fails, and the change goes on.
//
// # Goroutines and locks
//
// Run does checkpoints and removes orphans. Serve works on the requests of a client in order, and leaves what
// waits for the disk to other goroutines, which it waits for.
//
// Server.mu guards all tables, and is held while names and attributes are read or changed, but never for data,
// for syncing or for the network. Server.syncing lets one checkpoint run, and comes before it. files.mu is a leaf.
// Those of a snapshot are taken without Server.mu: snapshot.working, inode.mu, snapshot.mu.
//
// # Limits
//
// For each client maxJobs requests beside the stream, maxWaiting requests for tokens, maxSpares spare inodes;
// maxOpen descriptors; maxHistory changed names of a directory. A revoke has no time limit (absence.go). One
// snapshot, with holdTime, copyTime, maxHeld and maxMemory; beside that it remembers the files with several names.
//
// It must never let two nodes believe that they may change a file, open a handle that it has not signed, follow a
// symbolic link, or tell a client that a change is stable which the disk lacks.
package server
