// Package postcopy gives a process its memory after it has begun to run on another node.
//
// The node that it has left keeps the old memory as a Loan, under a token. The other one has a userfaultfd(2) of the
// process, and a Pull: who touches a missing page waits until that has come, with its neighbours; while nobody does,
// the rest is fetched. A lost connection is made again. wire.go has the protocol. A child that the process forks
// meanwhile lacks the same pages, and has a space of its own; a space follows mremap(2), munmap(2) and madvise(2), and
// ends with execve(2) or the process.
//
// When a userfaultfd is closed, missing pages read as zeros. So a pull that cannot go on kills the processes that lack
// pages; one that it misses gets SIGBUS for each of them. Process 1 keeps the files (recovery.go), so that the next
// daemon does the same after the death of this one.
//
// Goroutines: for a Pull one that has the connection, one that paces it, and one for each space; for a Loan a thread
// that holds the memory. Serve runs on that of its caller. Locks: Pull.mu guards a pull and its spaces, and is held
// from the reading of an event until it is noted. Service.mu is a leaf.
//
// Limits: Patience without a page; maxSpaces; maxAsked requests under way. The kernel does not order the events of
// threads (see window), and does not tell of a new guard; see also WipeOnFork. A core dump, and who reads
// proc_pid_mem(5), do not wait for a page. The file of a child is in nobody's keeping for a few system calls.
//
// It must never close a userfaultfd of a process that lacks pages and can run, or lend to any node but the target.
package postcopy
