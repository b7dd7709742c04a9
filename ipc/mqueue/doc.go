// Package mqueue provides a clusterwide namespace of POSIX message queues (mq_overview(7)).
//
// A queue resides in the kernel of the node that created it, its home node, where the kernel handles calls directly.
// On another node, mq_open(3) creates a handle on the home node (home.go) and returns a mirror (mirror.go). A mirror
// is a FIFO that is empty, partly filled or full whenever the queue is, so poll(2), O_NONBLOCK, fork(2) and close(2)
// work natively. Its descriptor number is in a range for which the seccomp supervisor (package gate) intercepts the
// other queue calls (calls.go, notify.go). Under any other number, the kernel rejects those calls because the FIFO is
// not a queue.
//
// On the home node, a helper (deputy) opens the queue so that the descriptor gets a number that all other nodes
// intercept (call.OwnQueue). The process can then migrate and receive a mirror under the same number (moves.go).
//
// Remote calls never block on the home node. A caller waits locally until the mirror shows that the call may succeed,
// and then retries. A signal, a timeout or the caller's death therefore never races with a message. The home node
// caches each result until the caller has received it, so a duplicate call gets the same result. A helper
// process records the result even if the home node's daemon is killed during the call (outcomes.go).
//
// Both ends survive a daemon restart: PID 1 stores the handles, and mirrors are files in call.QueueFiles.
//
// # Goroutines and locks
//
// There is one goroutine per mirror, per home node of those mirrors, and per node with handles on this node, plus one
// that receives close events. Run waits for them. The lock order is mirror.notifying, mirror.asking, mirror.mu.
// Queues.mu and home.mu are leaf locks.
//
// # Limits
//
// There are at most maxOpen mirrors and maxOpen handles; a non-root user may have maxUserOpen of each. A message has
// at most maxMessage bytes.
//
// The package must close queue descriptors only through home.close, because closing one cancels this process's
// notification registration (mqueue_flush_file in ipc/mqueue.c).
package mqueue
