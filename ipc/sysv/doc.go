// Package sysv makes System V IPC clusterwide. It covers keys, semaphores, message queues, and all aspects of shared
// memory except its pages.
//
// An object resides in the kernel of the node that created it, its home node, which is encoded in its identifier
// (call.Home). On the home node, the kernel handles calls directly. On other nodes, calls are intercepted, and a proxy
// process (deputy) on the home node executes them with the caller's credentials (deputy.go). The home node's kernel
// therefore checks permissions, queues waiters and keeps SEM_UNDO adjustments (undo.go). A process hands its
// adjustments to its proxy when it migrates from the home node, and takes them over when it migrates there
// (transfer.go).
//
// Operations are first tried with only the caller's effective IDs, which are cheap to read (partial.go).
//
// A proxy must stop waiting when its caller dies, and waiter counts must include it (watched.go, guests.go,
// waiters.go).
//
// Calls that create an object or look up a key are always intercepted. The caller's own kernel creates the object; the
// package only sets the identifier beforehand (get.go). Objects whose identifiers were not assigned this way are
// node-local: those of containers, services, localview and 32-bit programs.
//
// # Moves
//
// A drain moves an object to another kernel under the same identifier; "home node" then means the node that has it.
// places.go records the moves and delays calls meanwhile, depart.go and arrive.go are their two sides, contents.go
// copies the object, locate.go finds it, and identifiers.go keeps its identifier from being reused. See decision 0112.
//
// # At-most-once execution
//
// A call is sent as one or more attempts. An attempt may get no reply because the connection closed, a daemon exited
// or the caller received a signal. The caller's node then asks the home node to resolve the attempt. The home node
// returns the result, or guarantees that the attempt was not and never will be executed. Only then is the next attempt
// sent (ledger.go).
//
// Proxies outlive iod. The next daemon reads the result of each one's last call, and takes over those that have
// adjustments (recovery.go). A call fails with EIO if its proxy is killed.
//
// # Goroutines and locks
//
// The Launcher's thread starts the proxies. Each process that uses SEM_UNDO has its own. One goroutine waits for
// the exit of each such process, and of each waiter running away from its original node (guest). Run waits for them.
// Run also has one goroutine that asks new members for this node's objects, and one per unfinished move.
// The lock order is guests.mu, undo.mu, deputies.mu; all other mutexes are leaf locks. kind.turn is held while the
// caller's kernel creates an object. process.turn and guest.calls are held while a proxy executes a call.
//
// # Limits
//
// All remote nodes together may have maxDeputies blocked calls and SEM_UNDO processes, and ledgerSlots replies are
// kept for retries. Beyond a user's share of these or of the guests, calls fail with ENOMEM.
// Other calls queue for one of quickDeputies. A message has at most maxMessage bytes.
//
// The package must never pass the kernel a pointer received from another node, execute a call with privileges that the
// caller lacks, or execute a call twice.
package sysv
