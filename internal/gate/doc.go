// Package gate implements the seccomp supervisor (Gate), which intercepts system calls that refer to processes on
// other nodes.
//
// Filter builds a seccomp program from the table in internal/call. The spawn daemon installs it (Install), so every
// user process inherits it. Local calls never leave the kernel. The other calls arrive at a seccomp listener, where
// Gate receives and answers them. PID 1 keeps the listener open, so calls block while no daemon is running.
//
// Quick may decide an intercepted call immediately, without reading the caller's memory. This fast path serves calls
// that are intercepted only because a local PID might represent a remote process. Otherwise the supervisor
// identifies the caller from proc(5), reads the call's input memory, invokes the Handler, writes the output memory
// and replies. The call is left to the kernel if the caller is in a nested PID namespace, where PIDs mean other
// processes, if the call is pidfd_send_signal(2) on a real pidfd, or if the caller is under restrictions that only
// its own kernel knows (confined.go). The supervisor's own errors are EFAULT for memory that the caller cannot
// access, EAGAIN above the per-user limit, and ETIMEDOUT after callTime (the call may have taken effect).
// A call that times out in a network outage is repeated instead (Config.WatchOutage).
//
// getrusage(2) and times(2) are intercepted for the few processes whose CPU time the kernel does not know; Quick
// lets all other callers continue.
//
// statfs(2) and fstatfs(2) are intercepted to report /proc as a procfs and /dev/shm as a tmpfs (statfs.go).
// Descriptors that represent remote processes get high numbers, so that signals sent through other descriptors stay
// in the kernel (directory.go).
//
// IPC calls are forwarded unread to a syscall dispatcher (Desk) in another process, which answers them (pass.go).
// It identifies a caller completely, or more cheaply by its effective IDs alone (effective.go).
// The calls block there, and are interrupted by signals, as they would be in the kernel (alarms.go).
//
// Calls are received directly into the journal, a mapped file. The kernel either writes a call there or keeps it
// queued (sys.ReceiveNotification), so killing the daemon loses no call. The next daemon finds the unanswered calls,
// asks the kernel which are still pending, and repeats them with the same Origin, by which the executing node
// detects duplicates. Close leaves its calls in the journal too. If the journal is corrupt or has another format
// version, its callers block until they are killed.
//
// Waking a goroutine takes longer than most calls, so the receiver handles calls itself. During a slow call another
// goroutine takes over receiving (internal/relief). When calls from several threads alternate, workers handle them.
//
// # Goroutines and locks
//
//	per listener   one waits for it to close; one receives, and occupies a thread while it waits
//	per call       one worker, if the receiver hands the call off; up to keptWorkers per listener are reused
//
// Close waits up to closeTime for these goroutines. One that reads the memory of a program that handles its own page
// faults (userfaultfd(2), FUSE) can hang, occupying a thread, until that program exits.
//
//	caught.mu             held while the call is answered
//	Gate.mu, journal.mu   leaf locks
//
// # Limits
//
// The constant slots limits concurrent calls, and a waiting receiver occupies one slot; further calls wait in the
// kernel. Each real user other than root is limited to userCalls. Up to maxLooks calls on a path are not charged to
// any user. A call whose caller has exited keeps its slot until the Handler returns. Each call briefly uses up to
// three descriptors, and a listener caches up to three for each of keptCallers callers, so the daemon needs room for
// 4*slots descriptors.
//
// The supervisor must never run in a process that has the filter (the Go runtime signals itself and would deadlock),
// or in a different PID namespace from its /proc. It must never trust a caller's pointer or descriptor before
// checking that the call is still pending, or treat a PID from another PID namespace as a cluster PID.
package gate
