// Package server implements the CFS server, which exports a directory tree of one local file system to clients
// (package rpc).
//
// The server grants tokens and applies the changes made by token holders. It does not check permissions, because
// clients are cluster nodes and their kernels do so.
//
// All state that a replacement server needs is either held by the clients or stored in the directory rpc.StateDir on
// the exported file system:
//
//	.cfs           contains the key that signs file handles
//	.cfs/orphans   unlinked files that may be open, and removed directories that a kernel may still reference
//	.cfs/mapped    the sessions that may write through a mapping of a file that other nodes have open
//	.cfs/failures  the lost changes that fsync(2) and syncfs(2) have yet to report, and the nodes that write
//	.cfs/barrier   on a mirror, a block that is overwritten after each flush (Config.Replicate)
//	.cfs/NODE      a session: its spare inodes, and a mark that records how far its changes have been applied
//
// A client retains each change until a checkpoint has written it to disk. A new server grants nothing until all
// clients have replayed their changes in stamp order and reclaimed what they hold (recovery.go). A server whose disk
// fails may stop responding, so that clients retain their changes for the next server (loss.go).
//
// A client may grant the locks on a file that no other node has open, and report them later (rpc.LocalLocks). The
// server defers the lock requests of a node whose open that client cannot know of (locks_deferred.go).
//
// A snapshot is an archive of the tree at one point in time. While sending a snapshot, the server copies any data that
// a change is about to destroy (snapshot_keep.go). If the copy is not possible, the snapshot fails and the change
// proceeds.
//
// # Goroutines and locks
//
// Run performs checkpoints and removes orphans. Serve processes a client's requests in order. It hands work that
// blocks on the disk to other goroutines and waits for them before returning. A quick fsync runs in the goroutine
// that reads, and another one takes over if it is slow after all (inline.go).
//
// Server.mu guards all tables. It is held while reading or changing names and attributes, but never during data I/O,
// syncing or network I/O. Server.syncing serialises checkpoints and is acquired before Server.mu. files.mu and
// inlineJob.mu are leaf locks. The snapshot locks are acquired without Server.mu: snapshot.working, inode.mu,
// snapshot.mu.
//
// # Limits
//
// Each client has at most maxJobs background requests, maxWaiting token requests and maxSpares spare inodes. The
// server keeps at most maxOpen descriptors, and maxHistory changed names per directory. A revocation has no timeout
// (absence.go). One snapshot runs at a time, bounded by holdTime, copyTime, maxHeld and maxMemory; it additionally
// tracks files with multiple hard links. The server records the losses of at most maxFailures files, in addition to
// those that clients cache (failures.go), and defers at most maxDeferred lock requests per file.
//
// The server must never let two nodes believe that they may modify the same file, open a handle that it has not
// signed, follow a symbolic link, or report a change as stable before it is on disk.
package server
