// Package postcopy transfers a migrated process's memory after the process has started running on the target node.
//
// The source node keeps the old memory in a page server (Loan), identified by a token. The target node has a
// userfaultfd(2) for the process and a Pull that fetches pages. A thread that touches a missing page blocks until that
// page arrives. While no thread is waiting, the Pull fetches the remaining pages. Lost connections
// are re-established. wire.go defines the protocol. A child forked during the transfer lacks the same pages and is
// tracked as a separate address space (space). The tracking follows mremap(2), munmap(2) and madvise(2), and ends on
// execve(2) or exit.
//
// Once a userfaultfd is closed, missing pages read as zeros. A Pull that cannot continue therefore kills the processes
// that lack pages; any process that it misses gets SIGBUS on each missing page.
//
// Transfers survive a crash of either daemon. PID 1 stores their files (store.go), and the next daemon continues them
// (recovery.go). The kernel writes each userfaultfd message to a shared mapping (record.go), from which events go to
// the journal of their address space (journal.go). A sys.Rescuer saves the userfaultfd of a child that is not yet
// stored.
//
// The holder and the rescuer can be started before the process is frozen (spares.go).
//
// A Pull has one goroutine for the connection, one for pacing, one for its rescuer and one per address space. A Loan
// has a process that holds the memory and, if it was recovered, a goroutine that closes it. Serve runs in the caller's
// goroutine. Pull.mu guards a Pull and its address spaces, and is held from reading an event until the event is
// journalled. Service.mu and spares.mu are leaf locks.
//
// A Pull fails after Patience without a page. It allows maxSpaces address spaces and maxAsked requests in flight. The
// kernel does not order events from different threads (see window) and omits some (InstallGuard, WipeOnFork).
// Core dumps and readers of proc_pid_mem(5) do not wait for missing pages.
//
// The package must never close the userfaultfd of a process that lacks pages and can still run, or serve pages to any
// node but the target.
package postcopy
