// Package sysv makes the System V objects of all nodes one set: their keys, semaphores and message queues, and all of
// shared memory but its pages.
//
// An object lives in the kernel of the node where it was made, its home, and its identifier says which that is
// (call.Home). Calls about it never leave the kernel there. On other nodes they are caught, and a thread of the
// home makes them in the caller's name (deputy.go); so that kernel judges, queues who waits, and keeps what SEM_UNDO
// is to undo (undo.go). A process that leaves the home gives that to its deputy, and takes it when it enters.
//
// A deputy must not wait for longer than its caller lives, nor a count miss it: watched.go, guests.go, waiters.go.
//
// The calls that make an object or find a key are always caught, and the caller's own kernel makes it: it is only told
// the identifier before (get.go). What no node has given out, the objects of containers, services, localview and
// programs of 32 bits, is each node's own.
//
// # Once
//
// A call is sent as one or more attempts. When one has no answer, because the connection or a role has ended or the
// caller has a signal, the home is asked to settle it: it tells the result, or that nothing was done and never will
// be. Only then comes the next attempt. What a killed home had begun and not answered fails with EIO (ledger.go).
//
// # Goroutines and locks
//
// A deputy is a goroutine with a thread; each process with SEM_UNDO has one, and one more that waits for its end, as
// has each guest. Run waits for them. guests.mu comes before undo.mu, and that before deputies.mu; all other mutexes
// are leaves. kind.turn is held while the caller's kernel makes an object, and process.turn and guest.calls while a
// deputy works.
//
// # Limits
//
// maxDeputies calls that wait and processes with SEM_UNDO, of all other nodes together, and ledgerSlots answers that
// may be asked for again: beyond, ENOMEM. maxMessage bytes of a message.
//
// It must never give the kernel a pointer that another node has sent, make a call with rights that its caller has
// not, or make one twice.
package sysv
