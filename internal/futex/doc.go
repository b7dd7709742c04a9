// Package futex finds and wakes those who wait for a word of memory that another node has changed.
//
// FUTEX_WAKE reaches the waiters of its own kernel only. But a program wakes those of a word because it has changed
// that, and before another node can, this one has dropped the page. So after a drop the waiters are looked up
// (watcher.go), and the owner of the memory gets the right to read their words. If a word is not what they wait on,
// they are woken. If it is, they sleep on, and that right makes sure that this node hears of the next write.
//
// To wake them at each drop would not do: FUTEX_WAIT takes its page to write, so the waiters of two nodes would wake
// each other for ever.
//
// There are no goroutines but the caller's, and no locks.
//
// Looking takes no more than one part in lookShare of a processor, and so does the census of who has the files mapped.
// Waiters with priority inheritance are not found, nor those of futex_waitv(2) whose array is in a watched file.
//
// A Watcher must never touch the memory: that may wait for its caller.
package futex
