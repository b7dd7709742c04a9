// Package futex finds and wakes threads that wait on a futex word that another node has changed.
//
// FUTEX_WAKE reaches only waiters on the same kernel. However, a program changes the word before it wakes the
// waiters, and this node must drop the page before another node can write to it. After each drop, a Watcher
// therefore finds the waiters (watcher.go), and the owner of the memory obtains read access to their words. A waiter
// is woken if its word no longer has the expected value. Otherwise it keeps sleeping, and the read access ensures
// that this node is notified of the next write.
//
// Waking all waiters at every drop would livelock: FUTEX_WAIT faults its page in for writing, so waiters on two
// nodes would wake each other forever.
//
// The package starts no goroutines and has no locks.
//
// Scanning for waiters uses at most 1/lookShare of a CPU, as does scanning for processes that map the files. The
// scan misses priority-inheritance waiters, and futex_waitv(2) waiters whose array is in a watched file.
//
// A Watcher must never access the memory itself, because the access may wait for the Watcher's caller.
package futex
