// Package usage keeps the CPU time that the kernel of this node has not counted: what a process has used on other
// nodes, and its children. No kernel can be told of it (docs/decisions/0034-cpu-time.md).
//
// A ledger in /run has an entry for each process whose counters are too low, with what is to be added to them. Set
// writes that of a process that has moved here, and Deliver that of a surrogate which is about to end. The entry of
// each ancestor notes the sum for its child, and that counts once the child is gone: so nobody has to watch for ends.
// Read and Of tell the whole, Answer tells it to a process that asks the gate, and Limit holds it against RLIMIT_CPU.
//
// Deliver also corrects what the parent's wait tells, by tracing it for waitTime at most (parent.go).
//
// Any process of root may use the package. Locks are bytes of a file in the ledger: one for all who write, held for
// system calls on files in memory, and one for each parent, held while that is traced. Readers take none. Deliver has
// one goroutine with a thread, and waits for it. Limit looks each limitTime, and only while it has a process to watch.
//
// Limits: the kernel tells others of a process in ticks of 10 ms. An entry has a note for each child that has one, and
// is removed by a writer, at least sweepTime after the end of its process.
//
// It must never count time twice, believe an entry that is of an earlier owner of a PID, or let a parent notice that
// it is traced by more than a delay.
package usage
