// Package dlm controls the kernel's distributed lock manager from the membership and the registry.
// The kernels grant locks among themselves; they have to be told who is in a lockspace, and they pass POSIX locks up.
// Until the module dlm is loaded, Run only waits for the kernel to say so.
//
// # Lockspaces
//
// Each has a record in the registry (space), which its members change by compare and swap; nobody leads. A change of
// the members begins a round: each stops its kernel and says so, and when all have, each starts it with the new list.
// space.next, which is pure, says what a node does next.
//
// # Programs
//
// libdlm, and lvmlockd through it, need nothing but links to their devices. Their lockspaces outlive them, so Leave
// ends these, after the logical volumes that their locks protect.
//
// # Fencing
//
// A node with a lockspace has a watchdog, which it feeds only within its lease, and resets itself when the lease ends
// (guard). A member that was declared dead stays in the record, and keeps its locks, for twice the time of its
// watchdog: a daemon may stand still between its look at the lease and the feeding, but for less than that time.
//
// # POSIX locks
//
// The locks of a file are one key of the registry; those of who is no member count for nothing. A request that has to
// wait stays on its node, and is tried again when the registry changes. locks.apply and queue are pure.
//
// # A daemon that is started anew
//
// PID 1 keeps the watchdog and the socket of the kernel's events. What the kernel does not tell again is in files in
// memory: where each lockspace stands (notes), and the requests for locks, which the kernel copies straight into a
// mapped file. Every step may be done twice but the start of a lockspace: who is in doubt begins another round.
//
// # Goroutines and locks
//
// Run starts five and waits for them: for the watchdog, the kernel's events, the lockspaces, the POSIX locks, and one
// that wakes the latter. Manager.mu guards the notes and the status, guard.mu the watchdog; both are leaves.
// Leave has one for each lockspace, which it waits for until its context ends.
//
// # Limits
//
// maxRequests POSIX locks wait on a node, a file has maxLocks; more get ENOLCK. The registry has callTime to answer,
// and what fails is tried again after at most lastPause.
//
// It must never start a lockspace without a member that may still write, feed the watchdog without a lease, give up
// the lock of an active volume, or touch a file system that needs a lockspace.
package dlm
