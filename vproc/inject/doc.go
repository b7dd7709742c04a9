// Package inject freezes another process and makes its threads execute system calls without the program noticing.
//
// Seize stops all threads with ptrace(2). Thread.Run makes one thread execute a Batch of calls, using a few
// instructions temporarily placed at the end of its vDSO. After the call, these instructions restore the thread's
// registers and signal mask and return to the interrupted code. The tracer can therefore die at any time, leaving only
// one extra mapping in the process. After Release, interrupted calls continue with their remaining timeout (sleep.go)
// or data (transfer.go).
//
// Seize stops threads outside of the vDSO's functions if it can, so that the process can change kernels (vdso.go).
//
// A process without a vDSO gets the instructions in the padding after its own code (padding.go).
//
// Occupy is the alternative for a process that is about to be replaced by another. An occupied process may lose
// all its memory, and dies with its tracer.
//
// Park makes either kind of process wait for the next tracer instead, which can then Recover it.
//
// Each call costs two stops, unless the process is occupied or parked. Its threads then execute whole batches, at the
// same time, with one stop each (loop.go). They finish these batches even if the tracer dies.
//
// Tracee provides the underlying ptrace requests, also to packages that wait for stops themselves.
//
// A Process may be used only from the locked OS thread that seized it, because the kernel identifies a tracer by
// thread. The package has no goroutines or locks. An injected call that blocks also blocks Run until the process is
// killed.
//
// Only x86-64 programs with at most maxThreads threads are supported.
//
// The package must never write to memory that the program uses, except where the kernel would, or leave a thread
// that is not parked unable to continue without the tracer.
package inject
