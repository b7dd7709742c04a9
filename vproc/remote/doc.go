// Package remote routes and executes the system calls that the seccomp supervisor (package gate) intercepts.
//
// Remote.Handle runs on the caller's node. A call that targets one process goes to the node that runs the process. A
// call that targets a group, a user or all processes goes to all UP nodes in parallel, and the results are combined as
// a single kernel would combine them (combine.go). Calls that the local kernel can handle alone pass through to it
// (Outcome.Continue) rather than being emulated. Remote.Quick handles the cases that need no query.
//
// The receiving node (Register) executes remote calls in a helper process (deputy) with the caller's credentials
// (sys.Deputize). Its kernel therefore checks permissions, and a signal carries the caller's PID and user. A read-only
// call needs no helper if it is permitted to everyone or by one of the caller's capabilities. Capabilities apply
// clusterwide. The package enforces two rules for which the kernel lacks the information: a process may send SIGCONT
// to processes in its own session, and multi-process calls never reach processes that represent other processes or
// serve the cluster (Config.Protected).
//
// A process group or session in PID range 0 is node-local. All others have a clusterwide ID.
//
// # Process location
//
// A process runs on its home node, whose PID range contains its PID, unless it was placed on another node
// (Config.Lives). Both that node and the home node, where a surrogate holds the PID, know the location. Other nodes
// send the call to the home node, receive a redirect, and resend the call with the same Origin. A node that does not
// have the process returns ESRCH, or redirects to itself while the process is in transit; the caller then waits and
// starts again (place.Search). A call to several processes is repeated for each one that a migration has hidden from
// it (place.Moves).
//
// On the home node, the kernel delivers signals directly to the surrogate, which is responsible for forwarding them. A
// surrogate's calls on itself apply to the surrogate. SIGSTOP, SIGCONT and calls that read or change attributes are
// intercepted even on the home node, and go to the node that runs the process.
//
// If a process's home node is down, every call searches all nodes for the process (orphan.go).
//
// SIGMIGRATE is always intercepted. If the signal would terminate a process, the process's node migrates it instead
// (migrate.go).
//
// # Exactly-once execution
//
// A call that changes state has an Origin and is executed once per Origin. A mapped file for each calling node records
// started calls and their results (answers.go). The helper writes to this file itself, so the daemon may be killed at
// any time. A restarted daemon waits for its predecessor's helpers to exit, using a lock that they shared with the
// predecessor. After that, any call not recorded as started was not executed. A call with an unknown outcome fails
// with EIO and is never repeated. This happens only if a helper is killed, or if the daemon is killed during a
// multi-process call. The file keeps the last keptAnswers calls of each node; a call older than an evicted record also
// fails with EIO.
//
// # Pidfds
//
// For a remote process, pidfd_open returns the read end of a FIFO under Config.Dir. When the process exits, the daemon
// writes a byte and closes the write end, so the FIFO polls like a pidfd. Its state is its mtime and its name, which
// only root can forge, and a lock on its open file description shows whether it is still in use. The daemon keeps no
// state itself and can therefore restart. It renames the FIFO when the process migrates (successor.go). The kernel
// does not recognise the FIFO as a pidfd: waitid, setns, pidfd_getfd and process_madvise reject it, as they would
// reject an inaccessible process.
//
// # Limits
//
// The supervisor and the transport limit the number of concurrent calls. Each Handle ends with its context, or after
// callTime at the latest. An unanswered call is retried with the same Origin while the target node is UP, and then
// fails with ESRCH. There are at most maxFiles pidfds, and userFiles per non-root user. A multi-process call covers at
// most maxMembers processes or threads per node. The call records take about 1 MiB of memory per calling node.
//
// The behaviour differs from a single kernel in these cases:
//
//   - si_pid is the helper's PID if a signal is sent individually to processes on the caller's own node, comes from a
//     process in PID range 0, or goes to a node where another process represents the caller. The kernel does not allow
//     overriding si_pid with the codes of kill(2) and tgkill(2) (do_rt_sigqueueinfo in kernel/signal.c).
//     A signal to a process of another home node that is migrating away counts as sent individually.
//   - The kernel executes a call to a local process after the daemon has released it. A signal is lost if its caller
//     does not run again until a migration has both started and been committed.
//   - A call to several processes can reach a migrating process twice.
//   - If the caller's daemon restarts and retries a call to a placed process that has since exited, the call fails
//     with ESRCH although it may have been executed.
//   - SIGSTOP sent through a pidfd opened on the home node stops the surrogate.
//   - In a multi-process call, an unknown outcome counts as an error for one process, so kill(-1) still succeeds.
//
// # Goroutines and locks
//
// Remote starts one goroutine per node for which a pidfd is open, and that waits for its own lookups. Close waits for
// these goroutines and for all calls in progress. Handle waits for its own parallel calls. Remote.mu, turns.mu,
// answers.mu and files.mu are leaf locks; files.mu is held across system calls on in-memory files. A turn is held
// while a helper runs.
//
// The package must never run in a process that has the supervisor's seccomp filter, trust an identity that one node
// claims for another node's process, execute a call that accesses process memory, or repeat a call whose outcome is
// unknown.
package remote
