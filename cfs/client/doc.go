// Package client implements the CFS client, which serves one export to the local kernel over FUSE.
//
// # Tokens
//
// With a read token for an inode, the client answers requests without contacting the server and lets the kernel cache
// attributes and pages indefinitely. With a write token, the client modifies the inode: it logs the change, lets the
// program continue, and sends the change to the server within 32 ms. The client waits only for operations that
// can fail, and for writes to a file that another node has open. Before the first change after a pause, it tells the
// server to expect changes (announce.go).
//
// A request pins the tokens that it needs (token.go), directories first and then in handle order, so two
// nodes cannot deadlock. A revocation waits for the pins and invalidates the kernel's caches (revoke.go). An inode
// is "held" by a request that has pinned its token and refreshed its attributes.
//
// # Avoiding round trips
//
// The client grants the locks on a file that only this node uses (lock_local.go). It keeps the small files that it has
// written (content.go), and predicts the attributes of directories and new files (attr_predicted.go). It fetches
// tokens, listings and contents ahead of a program that walks a tree (prefetch_detect.go, prefetch.go). In a directory
// that several nodes keep changing, it defers a revocation briefly (token_turn.go). An fsync briefly polls for its
// answer (request_poll.go). For a thread that syncs each new file, the client sends the creation at once, and the
// fsync of the directory with that of the file (sync_ahead.go).
//
// # Kernel caches
//
// Three rules prevent a revocation from waiting for a kernel lock whose holder is waiting for a token:
//
//   - Files open for writing bypass the page cache, except for mmap(2). Only reads therefore hold page locks.
//   - Revoking a directory's token invalidates its attributes but leaves its dentries in the kernel. The kernel
//     requests the attributes before using any of these dentries, and an invalidation barrier (dentry_barrier.go)
//     blocks that request until the stale dentries are gone.
//   - Only Getattr replies have a nonzero cache timeout, because no other reply is checked against an invalidation
//     that overtakes it. The exception is a file's first entry reply; a revocation waits until the kernel has
//     processed that reply (inode_instantiate.go).
//
// # State that the kernel does not revalidate
//
// The file size is pushed to nodes that have the file open (size.go), after a grace period for readers of its last
// page (size_readers.go). Owners and modes are pushed in the same way (attr_ownership.go). A revocation waits for an
// append to finish (write_append.go). When an append races with a truncation, the client corrects the size
// (size_overshoot.go). Mapped pages cannot undo a write (mapping_overlay.go), and the client detects their loss
// (mapping.go). The client tracks moved directories (dentry_relocate.go). Where FUSE does not report a thread's
// progress, the client reads /proc (kernel_threads.go, kernel_probe.go). Pages whose write has failed are dropped
// (write_rejected.go).
//
// # Migration
//
// Root moves a process's locks (lock_migrate.go) and its unreported write errors (handover.go) by ioctl(2). It
// flushes the pending inotify events when it moves a watch (notify_flush.go).
//
// # Passthrough
//
// The first open of a file may attach a backing file, which the kernel reads and writes directly (passthrough.go). The
// backing file is either a write-back inode ("wb" in identifiers) or the file on the server's disk. Write-back inodes
// live in a hidden mount with a write-back cache (writeback_mount.go, writeback_inode.go). Programs see only the main
// mount.
//
// # Inotify replay
//
// FUSE cannot report other nodes' changes to inotify(7). If a change affects a watch, a thread replays it on the local
// mount, and the client acknowledges the operation without executing it (notify_replay.go).
//
// # Sockets and FIFOs
//
// The kernel must request the attributes of a FIFO or a remote socket before each use. The client notifies the iod
// daemon before it replies (special.go).
//
// # Futexes
//
// When a file that may be mapped loses its token, the client wakes waiters whose futex words have changed (futex.go).
// It also recovers robust mutexes whose owner died with its node (futex_robust.go).
//
// # Leases
//
// Tokens and locks are valid for as long as the node's membership lease (lease.go). In its last third, every change
// waits for the server. When the lease expires, the client invalidates the kernel's caches and stops the commands run
// by `ssi lock` (lock_commands.go). Processes that lose locks in an eviction cannot change files on any mount of the
// Group until they release those locks (lock_lost.go, lock_admission.go).
//
// # Crash recovery
//
// A file descriptor store (Keeper) holds the FUSE connections and the memory containing the log and a table of the
// kernel's state (savedstate.go). A restarted client reads both and asks the kernel to resend unanswered requests. It
// then reports what it holds to the server, as after any lost connection (connection.go).
//
// # Goroutines and locks
//
// Run has one goroutine that receives from the server, and one per mount that reads and answers kernel requests. When
// a mount's goroutine must block, a new goroutine replaces it. Further goroutines notify the kernel: one per file
// being revoked or purged, per write-back inode being written, and per directory with stale dentries or an ending
// turn. One replays inotify events, one polls for killed programs, one waits for a pause in the changes, one drops old
// contents, one shrinks the log, and two look for futex waiters. Client.mu guards all state and is released only to
// wait. No blocking operation runs under it.
//
// # Limits
//
// The client keeps at most Config.Journal bytes of changes, maxIdle inodes unknown to the kernel, maxNegative negative
// entries per directory, maxCached bytes of blocks, maxContents bytes of small files, maxWBInodes write-back inodes
// and maxEvents events. A prefetcher is at most maxWindow files ahead. As on a hard NFS mount, a request waits
// indefinitely for an unavailable server, unless its program is killed.
//
// The client must never answer from a cache without a token, wait for a token or the kernel in the receiving
// goroutine, or open a write-back inode. It must never hold a pin while waiting for a kernel lock, unless it lets the
// lock's holder proceed (inode.allowBypass).
package client
