// Package relay joins a socket or a pipe of this node with one of another node, in the role iod.
//
// Who wants a connection calls Relay.Dial. The other node calls the Dialer of that kind, which connects there, and
// Link.Join gives the link its end here: a socket that was accepted, a socket of datagrams that stands for the far
// one, or a pipe. How the far end is named and found is the caller's business. Connect and Listen act as the two
// programs, so that each learns of the other by SO_PEERCRED.
//
// A link is a bulk stream of its own, so TCP holds a writer back. It carries bytes, messages, the credentials of who
// has sent them, descriptors (passed.go), the end of one direction and that of both. A link that breaks, with a node
// or with the role, closes its ends: the programs see a peer that has died.
//
//	relay.go      dialing, answering, the list
//	link.go       the two directions of a link
//	frame.go      what is on the stream
//	end.go        a descriptor that the role waits for
//	socket.go, datagram.go, pipe.go   the kinds of ends
//	replies.go, unusable.go           datagrams that wait for room; descriptors that cannot cross nodes
//	identity.go, surrogate.go         acting as a program
//
// # Goroutines and locks
//
// A link has one for each direction, which reads and then writes, so a message passes no other; the far end of
// datagrams has one more for each sender, and the near end one for queued replies. Relay.Run waits for them.
// Relay.mu and the mu of a link or a side are leaves; file.mu comes before file.used; Link.writing is held
// while the stream is written.
//
// # Limits
//
// maxLinks links and descriptors on their way, maxDatagram bytes a message, maxSenders senders of datagrams that can
// be answered, dialTime for an answer.
//
// It must never drop a descriptor or a part of a stream and go on, nor let a program take the role for its peer.
package relay
