// Package dsm is memory that processes of several nodes share, with strictly coherent pages. It drives package
// coherence in the role iod.
//
// An Object is a file of tmpfs on each node that takes part. While only its home does, it is native: nothing here
// touches it. When another node joins, the processes that have it mapped are found and stopped, and each mapping is
// registered with a userfaultfd(2) of its own (register.go), as every later one is before its program sees it. From
// then on no page enters a page table but by fault.go. To give a page up, it is write-protected in every mapping,
// read, and punched out of the file (memory.go). A node leaves when it has no use for the object any more, and returns
// its pages; lingerTime after the last one the object is native again.
//
// A futex is its kernel's. So futex.go has package futex find who waits for a word of a page that has been away, and
// wakes them if that has changed.
//
// Messages go by one link to each node, which loses none when a connection breaks (link.go). A node counts as dead
// when the cluster says so, or when its role has started anew. PID 1 keeps all files, so that nobody reads zeros
// meanwhile; the next life goes on with the pages that were at home, and refuses the rest (recovery.go). An object
// whose files are damaged is cut to nothing; the others go on.
//
// # Goroutines and locks
//
// Run has one for faults, one for futexes and one that sweeps; three for each link; one for each object that is being
// registered. A process is stopped by a thread that ends afterwards. One checks the owners of robust mutexes.
// Service.mu guards everything, and is held from
// the reading of an event until it is noted; never while a process is stopped or a connection is written to.
//
// # Limits
//
// A page is kept for who has waited for it until that has run, for maxPin at most. maxAhead pages are asked for in
// advance. maxQueued bytes of returned pages are under way to a node. A mapping costs four descriptors.
//
// The kernel does not wait for a page on behalf of a process that ends (core dumps; see robust.go) or for who uses
// proc_pid_mem(5), and cannot take one back that is pinned for a device. A process that is being traced cannot be
// registered. What reaches the file by another way than this package, while it is not native, is not coherent;
// exclusive.go refuses the calls that would.
//
// It must never close the userfaultfd of a mapping whose object is not native, or touch registered memory while it
// holds Service.mu.
package dsm
