// Package call describes the system calls that refer to processes, and encodes such a call for the node that
// executes it.
//
// Table has one row per system call: its numbers, the arguments that identify its target, and the memory that it
// reads and writes. The seccomp supervisor (package gate) uses the table to build its filter and read the caller's
// memory; the executing node uses it to interpret requests. The rows numbered from ClusterBase are cluster calls
// that the kernel does not implement.
//
// A Request is architecture-independent: structures use the x86-64 layout (siginfo_t, struct timespec with 64-bit
// time), and call numbers are symbolic (Nr). The encoding is custom and bounded, and the decoder rejects anything
// that a supervisor would not send.
//
// The package is pure: it has no goroutines, locks or state, and must never make a system call. Limits: MaxMemory
// bytes in and out, MaxGroups groups, and MaxRequest and MaxReply encoded bytes.
package call
