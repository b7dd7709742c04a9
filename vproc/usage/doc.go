// Package usage tracks CPU time that the local kernel has not counted: the time that a process and its children used
// on other nodes. The kernel's counters cannot be set (docs/decisions/0034-cpu-time.md).
//
// A ledger in /run has an entry with the missing time for each process whose counters are too low. Set writes the
// entry for a process that migrated to this node, and Deliver for a surrogate that is about to exit. Each ancestor's
// entry records a total for its child, which takes effect once the child is gone, so nothing needs to watch for exits.
// Read and Of return the corrected time. Answer returns it to a process through the seccomp supervisor (package gate),
// and Limit checks it against RLIMIT_CPU.
//
// Deliver also corrects the result of the parent's wait call by tracing the parent for at most waitTime (parent.go).
//
// Any root process may use the package. Locks are byte-range locks on a file in the ledger. One lock serialises
// writers and is held across system calls on in-memory files. One lock per parent is held while tracing that parent.
// Readers take no locks. Deliver starts one goroutine on a dedicated thread and waits for it. Limit polls every
// limitTime, but only while it has a process to watch.
//
// The kernel reports another process's CPU time in ticks of 10 ms. An entry has one record per child that has an
// entry. A writer removes an entry no earlier than sweepTime after its process exits, but Of removes one that has only
// a start time (start.go).
//
// The package must never count time twice, trust an entry from a previous owner of a PID, or let tracing affect a
// parent other than by a delay.
package usage
