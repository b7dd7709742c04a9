// Package mqueue gives all nodes one name space of POSIX message queues (mq_overview(7)).
//
// A queue is in the kernel of the node where it was made, its home, and the calls of programs there stay in the
// kernel. On another node mq_open(3) makes a handle at the home (home.go), and gives the caller a mirror (mirror.go):
// a FIFO that is empty, partly filled or full when the queue is, so that poll(2), O_NONBLOCK, fork(2) and close(2) are
// the kernel's own. Its descriptor has a number for which the gate catches the other calls (calls.go, notify.go).
// Under any other number the kernel refuses them, as it is no queue.
//
// At the home a deputy opens the queue, so that it can have a number which all other nodes catch (call.OwnQueue). Its
// process can then move, and has a mirror under that number elsewhere (moves.go).
//
// Nothing waits at the home: a caller waits on its own node until the mirror says that it may succeed, and tries
// again. So a signal, a time limit or the caller's death never has to be raced against a message. The home remembers
// what a call has done until its caller has the answer, and a call that comes again gets the same one. Only a call
// that is under way when the home's role is killed cannot know, and fails with EIO.
//
// Both ends outlive the role: PID 1 keeps the handles, and the mirrors are files of call.QueueFiles.
//
// # Goroutines and locks
//
// One for each mirror, for each home of these, for each node that has handles here, and one that hears of closes; Run
// waits for them. mirror.notifying comes before mirror.asking, and that before mirror.mu. Queues.mu and home.mu are
// leaves.
//
// # Limits
//
// maxOpen mirrors and as many handles, maxUserOpen of each for a user other than root; messages of maxMessage bytes.
//
// It must never close a descriptor of a queue but by home.close: that ends this process's registration for
// notification (mqueue_flush_file in ipc/mqueue.c).
package mqueue
