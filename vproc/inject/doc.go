// Package inject stops another process, and has its threads make system calls that their program knows nothing of.
//
// Seize stops all threads (ptrace(2)). Thread.Run has one make a Batch of calls, by a few instructions that stand at
// the end of its vDSO meanwhile. These go on, after the call, to where the thread was, with the registers and the
// signal mask that it had: so the tracer may die at any moment, and all that the process keeps of it is one mapping.
// After Release, calls that were interrupted go on, with the rest of their time (sleep.go).
//
// A process that is to become another one is occupied instead (Occupy): it makes many calls at once, may lose all its
// memory, and ends with its tracer.
//
// All of a Process is for the one locked thread that has seized it: by that the kernel knows a tracer. There are no
// goroutines and no locks. A call that blocks holds up Run until the process is killed.
//
// Limits: programs of x86-64; maxThreads threads.
//
// It must never write to memory that the program uses, but where the kernel would, or leave a thread where it cannot
// go on alone.
package inject
