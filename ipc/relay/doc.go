// Package relay connects a local socket or pipe to one on another node. The iod daemon has a Relay for IPC, and
// rexecd has Migrations for the files that migrated processes leave behind. Both use the same links.
//
// Relay.Dial opens a link. The remote node calls the Dialer for the requested kind, which connects the remote end.
// Link.Join attaches the local end: an accepted socket, a datagram socket that represents the remote socket, or a
// pipe. The caller is responsible for naming and locating the remote end. Connect and Listen act with the identities
// of the two programs, so that SO_PEERCRED shows each program its real peer.
//
// Each link has its own bulk stream, so TCP provides back-pressure. A link carries bytes, messages, sender
// credentials, descriptors (passed.go), half-close and close.
//
// Migrations.Lend makes a link for a file that stays, and Adopt its other end on the process's new node. That end
// migrates again by Export and Adopt. Reclaim returns the file to a process that comes back.
//
// A resumable link outlives its stream and the daemons on both nodes (package journal). Links with an earlier release,
// and datagram links without a Restorer, are not resumable. If such a link breaks, or a node dies, the link closes its
// ends, and each program sees a dead peer.
//
//	relay.go, dial.go                 listing, dialing and accepting links
//	migration.go, handover.go         the links of migrated processes; the state that travels with them
//	halt.go, remote.go                stopping a link during a migration; following an end that has moved
//	ordering.go                       waiting for the writes of a process that has exited
//	sharing.go                        one substitute for a parent and its child
//	setup.go, record.go               storing links while they are made, and other state of callers
//	resume.go                         acknowledgements and reconnection
//	recovery.go, attachment.go        storing links, and taking over those of the previous daemon
//	transit.go                        storing descriptors while they are passed
//	receive.go                        reading from sockets
//	link.go                           the two directions of a link
//	frame.go                          the wire format
//	end.go                            a descriptor that the daemon polls
//	socket.go, datagram.go, pipe.go   the endpoint types
//	replies.go                        datagrams waiting for buffer space
//	unusable.go                       descriptors that cannot cross nodes
//	identity.go, surrogate.go         acting with a program's identity
//
// # Goroutines and locks
//
// A link has one goroutine per direction, which reads and then writes, so messages stay in order. A datagram link adds
// one goroutine per sender at the remote end, and one for queued replies at the local end. A resumable link adds one
// for acknowledgements, and a busy pipe one for sending. Relay.run ends and waits for the other links; resumable ones
// end with the process. A halted link has no goroutines, except one that reports where it has moved.
//
// Relay.linking and Link.reading are acquired first. Relay.mu and the mu of a link or a side are never held while
// waiting. file.mu is acquired before file.used. Link.writing is held while writing to the stream.
//
// # Limits
//
// The package allows maxLinks links and in-flight descriptors, maxDatagram bytes per message, and maxSenders datagram
// senders that can receive replies. Relay.Dial times out after dialTime, except in a network outage. A resumable link
// stops reading at journal.Window undelivered bytes.
//
// A link must never continue after dropping a descriptor or part of a stream, or let a program see the daemon as its
// peer.
package relay
