// Package surrogate is what a node has of a process that lives elsewhere: the same task, which runs sys.Idle. It has
// four pages at most and no descriptors but those that may hold locks. It keeps the process's place under its parent,
// in its group and its session.
//
// Its program does nothing. Hold traces it (ptrace(2)), takes the signals that it is sent, and has it make the few
// calls that only it can make: to stop, to wait for its children, to end. Its parent sees all that as of any child.
// It has the rights of its user, and so has every call but those of Fork.
//
// When its tracer dies it goes on sleeping, or stays stopped, until the next one holds it; a signal meanwhile does
// what it does by default.
//
// Goroutines: one for each Process, on a thread of its own, until that has ended or is released. Locks: Process.turn,
// held while an order is carried out; Process.mu, a leaf.
//
// Limits: x86-64; maxSignals that nobody has taken.
//
// It must never believe what is in the memory of a surrogate beyond what its user could say, or do anything as root
// because of it.
package surrogate
