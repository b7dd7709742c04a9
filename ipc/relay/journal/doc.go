// Package journal keeps the state of a relayed socket or pipe in a memory file, so that the next daemon continues
// where a killed one stopped. PID 1's descriptor store holds that file together with the relayed descriptor.
//
// A process that is killed in read(2) or write(2) never learns the result. This package therefore moves data with
// calls whose results outlive the caller; see docs/decisions/0062-ipc-survives-iod.md.
//
//	journal.go    the file and the stored descriptors
//	pool.go       reuse of files
//	outbound.go   reading from the program, and the log of frames that the other node has not delivered
//	inbound.go    writing to the program
//	queue.go      data that a pipe without readers did not take
//	move.go       an end that migrates with its process
//	datagram.go   the senders of datagrams, and replies that wait for room
//
// # Goroutines and locks
//
// The package has no goroutines. One goroutine at a time may read from the program and append to the log, and one may
// write to it. Journal.mu and Pool.mu are leaf locks; Journal.storing precedes the latter.
//
// # Limits
//
// The caller must not read while the log has Window bytes.
//
// After Open, no transfer may begin before Recover has succeeded.
package journal
