// Package devshm shares the files in /dev/shm, such as those created by shm_open(3) and sem_open(3), between all
// nodes.
//
// User processes see a FUSE file system mounted over the node's own tmpfs, which stores the contents. A name that
// they create directly in /dev/shm is visible on all nodes (package names; but see scope.go). Its home is the node
// whose tmpfs stores it, with everything below it. The names that services create there are node-local (conflicts.go).
//
// Only sizes are cached (size.go). The home node executes every file operation (Request), including local operations.
// Only mappings bypass this package. On the home node, the kernel maps the tmpfs file directly (FUSE passthrough).
// When another node maps the file, package dsm keeps the pages coherent (mapping.go).
//
// The home node also manages a file's locks (locktable.go). Each node records which of its open files may hold locks
// (lockowners.go). Other nodes cannot map a file while it is open in a process whose mappings cannot be kept coherent,
// and vice versa (guard.go).
//
// A FUSE node ID encodes the file that it refers to (ident.go), and PID 1 stores the FUSE connection and all open or
// unlinked files (held.go). A restarted daemon can therefore continue serving. The kernel then resends its unanswered
// requests (repeat.go), and the home node recognizes the changes that it has already made (outcomes.go).
//
// # Goroutines and locks
//
// Run has one goroutine that reads and answers kernel requests; a new goroutine replaces it when it must wait for
// another node. One goroutine each invalidates dentries, looks up moved directories, removes replaced files,
// releases dsm objects and expires locks. One answers fanotify(7) events with up to maxGuarded helpers.
//
// file.solo is acquired first. Server.sharing and Server.appending are acquired before the lock of package dsm.
// replacements.mu is acquired before tmpfs.creating. All four are acquired before outcomeTable.mu. That, lockTable.mu
// and Server.mu are acquired before held.mu. duplicates.surveying is acquired before Server.mu. All others are leaf
// locks.
//
// # Limits
//
// Creating more than 2^31 files since the tmpfs was mounted causes EOVERFLOW. A request carries at most maxData bytes.
// Exceeding maxWaiters blocked lock requests per file, maxRemoteWaits, or the limits of package lock, causes ENOLCK.
// Exceeding a user's share of maxHeld files causes ENFILE.
//
// The package must never access its own mount before Detach, follow a symbolic link in the tmpfs, or serve a
// node-local file to another node. The caller's kernel checks permissions.
package devshm
