// Package dsm implements distributed shared memory with strictly coherent pages. It runs the protocol of package
// coherence in the iod daemon.
//
// An Object is backed by a tmpfs file on each participating node. While only its home node uses it, the object is
// native, and this package does not touch it. When another node joins, the package finds and freezes the processes
// that map the object, and registers each mapping with its own userfaultfd(2) (register.go). Later mappings are
// registered before the program sees them. From then on, only fault.go adds pages to page tables. To release a page,
// the package write-protects it in every mapping, reads it, and punches a hole in the file (memory.go). A node that no
// longer uses the object leaves and returns its pages. The object becomes native again lingerTime after the last node
// leaves.
//
// Futexes are local to one kernel. futex.go therefore uses package futex to find the waiters on a page that has been
// on another node, and wakes those whose futex word has changed.
//
// Messages use one link per node, which loses no messages when a connection breaks (link.go). PID 1 stores all
// files, so that no process reads zeros while iod restarts. A page in transit has a copy in its object's journal
// (journal.go). The restarted daemon recovers the objects (recovery.go) and the last event (event.go), and
// resynchronizes with the other nodes (resync.go). An object with corrupt files is truncated to zero; other objects
// are unaffected.
//
// A node drops its read-only copies by its own clock when its membership lease expires (membership.go).
//
// # Goroutines and locks
//
// Run has one goroutine each for faults, futexes, cleanup and checking the owners of robust mutexes, three for the
// lease, three per link, one per resynchronization, one per object being registered, and one per process that the
// previous iod has left parked (attempt.go). One more waits for the rescuer.
// A temporary thread freezes each process. Service.mu
// guards all state and is held from reading an event until the event is recorded. It is never held while freezing a
// process or writing to a connection.
//
// # Limits
//
// A page stays pinned until the thread that waited for it has run, for at most maxPin. Up to maxAhead pages are
// prefetched. At most maxQueued bytes of returned pages are in flight to a node. Each mapping uses four descriptors.
//
// The kernel does not wait for a page on behalf of an exiting process (core dumps; see robust.go) or a user of
// proc_pid_mem(5), and cannot reclaim a page that is pinned for a device. A traced process cannot be registered. While
// an object is not native, file access that bypasses this package is not coherent; exclusive.go refuses such calls.
//
// The package must never close the userfaultfd of a mapping whose object is not native, or access registered memory
// while holding Service.mu.
package dsm
