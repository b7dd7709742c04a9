// Package persist keeps the state of a remote command where a restarted rexecd finds it.
//
// Each command has a Journal: a memory file that rexecd maps, stored on a keeper.Shelf with the command's pipes,
// terminal and pidfd. It holds the frames that the caller has not confirmed, the input that the command has not read,
// and a State.
//
// rexecd may be killed during any system call, and then never learns its result. Data is therefore moved mostly by
// splice(2), in ways that leave the result in kernel objects: the offset that the kernel stores in the Journal, or the
// amount of data in a staging pipe. Signals and terminal input are delivered by a deputy, which outlives rexecd and
// stores the result in the Journal; see Once. No byte is lost or repeated.
//
// A Caller is the counterpart on the home node. It holds the frame that is being handled, and the input that the
// command's node has not confirmed. Some of its files need read(2) or write(2), which a sys.Worker calls.
//
// The package's only goroutines are the timers that end idle workers. Its mutexes are leaf locks, apart from the lock
// of the Shelf. A Journal uses three pages while the command is silent, and at most 5.6 MiB. A Caller uses at most
// 1.3 MiB.
//
// The package must never read a Journal with a different layout; change formatVersion with the layout.
package persist
