// Package persist keeps the state of a remote command where a restarted rexecd finds it.
//
// Each command has a Journal: a memory file that rexecd maps, stored on a keeper.Shelf with the command's pipes,
// terminal and pidfd. It holds the frames that the caller has not confirmed, the input that the command has not read,
// and a State.
//
// rexecd may be killed during any system call, and then never learns its result. Data is therefore moved only by
// splice(2), in ways that leave the result in kernel objects: the offset that the kernel stores in the Journal, or the
// amount of data in a staging pipe. No byte is lost or repeated.
//
// The package starts no goroutines. Journal.mu is a leaf lock, apart from the lock of the Shelf. A Journal uses two
// pages while the command is silent, and at most 3.4 MiB.
//
// The package must never read a Journal with a different layout; change formatVersion with the layout.
package persist
