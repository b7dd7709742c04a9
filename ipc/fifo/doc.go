// Package fifo joins the writers of a fifo on CFS, on any nodes, with its readers on one.
//
// Each kernel has a pipe of its own for the fifo. The node of the readers has the seat; it keeps that until another
// one asks for it and it has no reader. From each other node with writers goes a link (package relay), whose ends
// are a reader there and a writer here. So the kernels do the rest: they block opens, end files and send SIGPIPE.
//
// The role cfs tells of each open before the kernel makes it (package special). A writer has its node dial the seat,
// which fails if no reader is there (writer.go). A reader takes the seat, or gets EBUSY, and calls the nodes that have
// dialed, or all if the seat is new: those with writers dial again (reader.go). Nobody tells when an open is made, so
// the end that it needs stays open until its thread is seen to have left the call (opener.go).
//
// A service that runs on each node may have its fifo on the shared root. So a reader that sees its own node only gets
// a seat for the writers of that node, instead of EBUSY.
//
// Data that is in flight when the last reader closes is kept for the next one (leftover.go).
//
// A seat is a file under /run, so it outlives the role. Links do not.
//
// # Goroutines and locks
//
// A fifo has one while it waits for readers to get through their open, and one for each link and each leftover;
// run waits for them. fifo.dialing is held while a link is dialed. fifos.mu guards all else, comes after it, and is
// held over no wait for a node, a link or CFS.
//
// # Limits
//
// maxFifos that are in use or have their seat here; maxLeftover bytes.
//
// It must never open an end of a fifo for which there is no program: that would wake a partner, or end its file.
package fifo
