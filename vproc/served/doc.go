// Package served lets a process use a regular file that is open on another node. There Serve carries out what a File
// here is asked as a file system of FUSE with one entry. Between them is a stream socket, with one question at a time,
// so nothing is under way while the process stands still.
//
// It can be read, written, truncated, synchronised and looked at, and nothing is cached. It cannot be locked, mapped
// to write or given another mode. When the socket ends, or is silent for answerTime, all fails with EIO.
// File.Cached says what differs for the files of perf(1).
//
// Goroutines: those of File.Run. Lock: File.mu, from a question to its answer.
//
// Who runs a File must never open it or look at it: killed meanwhile, it would wait for itself for ever.
package served
