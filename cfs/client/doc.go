// Package client is the client of CFS: it serves one export to the kernel of its node, by FUSE.
//
// # Tokens
//
// Under a read token of an inode the client answers for it without a message, and lets the kernel keep attributes and
// pages for ever. Under a write token it changes it: the change goes into a log, the program goes on, and the server
// hears of it within a millisecond. Only what may fail is waited for. A request pins the tokens that it needs
// (token.go), directories first and then by handle, so no two nodes wait for each other; a revoke waits for the pins
// and takes from the kernel what it has (revoke.go).
//
// # The kernel's caches
//
// Three rules keep a revoke from waiting for a lock of the kernel whose holder waits for a token:
//
//   - Files that are open to write bypass the page cache, but for mmap(2). So only reads hold pages locked.
//   - Names stay in the kernel when the token of their directory goes. Its attributes go, and the kernel asks for
//     these before it uses any name in it. That request waits until the names that have changed are gone (gate.go).
//   - Only the answer to Getattr is valid for any time: no other is checked against an invalidation that overtakes it.
//     The first entry of a file is, too, and a revoke waits until the kernel has taken it (birth.go).
//
// # Where the kernel does not ask
//
// The size is pushed to nodes that have a file open (size.go), after a grace period for readers of its last page
// (readers.go). A revoke waits for the end of an append (append.go). Pages of a mapping cannot undo a write
// (overlay.go), and their loss is detected (mapping.go). Moved directories are followed (relocate.go). Where FUSE does
// not report a thread's progress, /proc does (threads.go, probe.go). Owners and modes are pushed like sizes
// (ownership.go). An append that races with a truncation needs its size corrected (overshoot.go).
//
// # Passthrough
//
// The first open of a file may give it a backing file, on which the kernel reads and writes by itself (backing.go):
// its twin in a second mount with a write-back cache (second.go, twin.go), or the file on the server's disk.
//
// # Events
//
// FUSE cannot tell inotify(7) of the changes of other nodes. A thread makes each once more, on the own mount, if
// anybody watches it, and the client pretends to carry it out (echo.go).
//
// # Sockets and fifos
//
// The kernel must ask for the attributes of a fifo, and of a socket of another node, before each use; the role iod
// hears of that first (special.go).
//
// # Futexes
//
// When a file that may be mapped has lost its token, its waiters are woken if their words have changed (futex.go).
// A robust mutex whose owner has died with its node is recovered (robust.go).
//
// # Leases
//
// Tokens and locks are valid for as long as the node's membership lease (lease.go). When that ends, the client empties
// the kernel's caches and stops the commands of `ssi lock` (commands.go). Processes that lose locks in an eviction
// cannot change files on any mount of the Group until they release them (lostlocks.go, admission.go).
//
// # Death
//
// The log and a table of what the kernel has (kept.go) are in memory that a Keeper holds, with the connections to the
// kernel. A new process reads them, has the kernel send again what was not answered, and tells the server what it
// holds, as after any lost connection (connection.go).
//
// # Goroutines and locks
//
// Run has one that receives from the server, and for each mount one that reads from the kernel and answers; when that
// must wait, another one takes its place. Others notify the kernel, one for a file that is revoked, one for a twin
// that is written to and one for a directory with stale names; one echoes events, one looks for killed programs and
// two for the waiters of futexes. Client.mu guards everything, and is let go only to wait. Nothing that may block is
// done under it.
//
// # Limits
//
// Config.Journal bytes of changes; maxIdle inodes that the kernel does not know; maxAbsent absent names in a
// directory; maxCached bytes of data; maxTwins twins; maxEvents events. Requests wait for a server that is away
// without a limit, as on a hard mount of NFS, or until their programs are killed.
//
// It must never answer from a cache without a token, wait for a token or the kernel in the goroutine that receives,
// hold a pin while it waits for a lock of the kernel whose holder it does not let go on (node.tolerate), nor open a
// twin.
package client
