// Package ptrace implements rexecve, the cluster system call that replaces the calling process with a program running
// on another node.
//
// The caller executes the ssi binary as SurrogateRole, which starts the program on the other node and represents it
// locally. The PID, parent, process group, session, terminal and descriptors are unchanged. If the target is the
// caller's own node, the caller simply executes the program.
//
// A program can be replaced only by a system call from within its process. The package therefore seizes the calling
// thread with ptrace(2) while the thread waits for the reply. Before the thread returns to its program, the package
// sets its registers to repeat the system call instruction as an execveat(2) of an Order. An Order is an in-memory
// script (memfd_create(2)) whose interpreter is the ssi binary and whose remaining lines specify what to run and
// where. The seccomp supervisor (package gate) passes the Order to the caller as a descriptor in its reply, and the
// kernel reads the arguments and environment directly from the caller's memory. The package thus never writes to that
// memory, which may be borrowed (vfork(2)) or read-only, and a single system call makes the entire change. If execveat
// fails, the registers and the descriptor are restored, and rexecve returns the error.
//
// To catch failures early, the target node first checks with the caller's credentials that the program is executable
// (ServeCheck).
//
// # Crash recovery
//
// Until the reply is sent, the call is in the supervisor's journal, and a restarted daemon handles it from the
// beginning. Once the registers are set, the kernel completes the call alone. If the daemon dies in the roughly ten
// microseconds between these points, the caller continues with the reply. For a remote target, rexecve then returns
// the descriptor number, which the caller must close before retrying, as libcluster does. For a local target, rexecve
// returns EAGAIN. If execveat fails just as the daemon dies, the argument registers are not restored. A daemon killed
// just before the reply may leak one descriptor in the caller.
//
// # Goroutines, locks and limits
//
// Each call has one goroutine, on a dedicated thread that exits with it. The kernel identifies a tracer by thread, so
// this exit always releases the caller. Close waits for these goroutines for at most closeTime. A goroutine can hang
// for a program's lifetime if it reads memory whose page faults the program serves itself (userfaultfd(2), FUSE), or
// seizes a thread of a process stuck in execve(2). A check can also block on a hung file system. Server.mu is a leaf
// lock that guards the calls in progress.
//
// The package allows maxCalls concurrent calls, userCalls per non-root real user, and one per process. It allows
// maxChecks checks for other nodes and maxStrings bytes of arguments and environment. A call is answered when its
// context ends. The caller then has stopTime to stop and execTime to execute before it is released.
//
// The package must never leave a thread stopped or traced, set PTRACE_O_EXITKILL, write to a caller's memory, or
// accept credentials from any source but the kernel.
package ptrace
