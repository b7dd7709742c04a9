// Package fifo connects the writers of a FIFO on CFS, on any nodes, to its readers on one node.
//
// Each kernel has its own pipe for the FIFO. The readers' node has read ownership (seat), which it keeps until it has
// no reader and another node requests ownership. Every other node with writers has a link to the owner (package
// relay). The link acts as a reader on the writers' node and as a writer on the owner. The kernels do the rest: they
// block opens, report end of file and send SIGPIPE.
//
// The cfs daemon reports each open before the kernel performs it (package special). A writer's node dials the owner,
// which fails if there is no reader (writer.go). A reader acquires ownership or gets EBUSY. Its node then notifies the
// nodes that have dialed, or all nodes if ownership is new, and nodes with writers dial again (reader.go). Nothing
// reports the completion of an open, so the opposite end stays open until the opening thread has left the system call
// (opener.go).
//
// A service that runs on every node may have its FIFO on the shared root. A reader that sees only its own node
// therefore gets ownership for that node's writers instead of EBUSY.
//
// Data in flight when the last reader closes is kept for the next reader (leftover.go). While a job that has a
// FIFO open migrates, opens wait (hold.go).
//
// Ownership is recorded in a file under /run, so it survives a daemon restart. Package relay restores links,
// leftover data, holds, the opens in progress, and the links that are being dialed (dial.go).
//
// # Goroutines and locks
//
// A FIFO has one goroutine while it waits for readers to finish opening, and one per link and per buffer of leftover
// data; run waits for them. fifo.dialing is held while dialing a link, and fifo.admitting while accepting one. Both
// are acquired before fifos.mu, which guards all other state and is never held while waiting for a node, a link or
// CFS.
//
// # Limits
//
// A node uses or owns at most maxFifos FIFOs. Leftover data is limited to maxLeftover bytes. Users have shares of
// both; a FIFO is charged to the user who opened it first on the node.
//
// The package must never open an end of a FIFO except on behalf of a program. Doing so would unblock the other end or
// make it see end of file.
package fifo
