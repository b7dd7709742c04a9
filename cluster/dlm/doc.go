// Package dlm controls the kernel's distributed lock manager, using the membership and the registry. The kernels
// grant locks among themselves, but rely on user space for lockspace membership and for POSIX locks. Run is idle
// until the kernel reports that the dlm module is loaded.
//
// # Lockspaces
//
// Each lockspace has a registry record (space) that its members update by compare-and-swap; there is no coordinator.
// A membership change starts a round: each member stops the lockspace in its kernel and records that. When all have
// stopped, each restarts the lockspace with the new member list. The pure function space.next returns a node's next
// step.
//
// # User programs
//
// libdlm, and lvmlockd through it, need only links to their devices. Their lockspaces outlive the programs, so Leave
// releases the lockspaces, after deactivating the logical volumes that the locks protect.
//
// # Fencing
//
// A node with a lockspace feeds a watchdog only while its lease is valid, and resets itself when the lease expires
// (guard). A member that is declared dead stays in the record and keeps its locks for twice its watchdog timeout,
// because a daemon may stall, for less than one timeout, between checking the lease and feeding the watchdog.
//
// # POSIX locks
//
// One registry key holds all locks on a file; locks of non-members are ignored. A blocked request stays on its node
// and is retried when the registry changes. locks.apply and queue are pure.
//
// # Daemon restart
//
// PID 1 keeps the watchdog and the kernel event socket open. In-memory files hold what the kernel reports only once:
// the state of each lockspace (notes), and the lock requests, which the kernel copies directly into a mapped file.
// Every step is idempotent except starting a lockspace; a node that is unsure whether it did so begins a new round.
//
// # Goroutines and locks
//
// Run starts five goroutines and waits for them: one each for the watchdog, kernel events, lockspaces and POSIX
// locks, and one that wakes the POSIX lock goroutine. Leave starts one per lockspace and waits for them until its
// context is canceled. Manager.mu guards the notes and the status, and guard.mu the watchdog; both are leaf locks.
//
// # Limits
//
// At most maxRequests POSIX lock requests wait on a node, and a file has at most maxLocks locks; further requests
// fail with ENOLCK. Registry calls time out after callTime. Failed operations are retried within lastPause. Users have
// shares of the waiting requests.
//
// The package must never start a lockspace that excludes a member that may still write, feed the watchdog without a
// lease, release the lock of an active volume, or access a file system that needs a lockspace.
package dlm
