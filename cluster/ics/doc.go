// Package ics implements inter-node communication. All traffic between the nodes of a cluster uses one TCP port and
// mutually authenticated TLS 1.3. ALPN selects one of four protocols:
//
//	ssi-ics   calls between subsystems, multiplexed on one connection
//	ssi-raft  small framed messages, with priority in every queue
//	ssi-bulk  raw streams: file data, pages, terminals
//	ssi-join  the join exchange of a machine that has a token
//
// A connection whose first byte is Apart is handed to another process, which handles TLS itself (apart.go).
//
// A peer is identified by its certificate, never by its address. After the handshake the client sends a hello (its
// incarnation and epoch, and for ssi-bulk its request) and the server replies; see wire.go.
//
// # Calls
//
// A call is a request followed by a reply or by a stream of items, all in protobuf; frame.go defines the framing. A
// node opens one connection to a peer at its first call, and replies return on that connection.
//
// Waking a goroutine costs more than the rest of a short call, so both ends avoid it. The sending goroutine writes
// its frame directly to the TLS connection. A caller reads its own reply, and any replies for other callers that
// arrive first (reading.go). A unary handler runs in the goroutine that read the request; after a few milliseconds
// another goroutine takes over reading (internal/relief). A reader blocks in the kernel for a millisecond before it
// falls back to Go's poller (direct.go). Hasten enables the same way of reading for a stream of small messages. A call
// starts its timers and watches its contexts only when it has to wait for the poller (internal/lazy).
//
// A background goroutine (eager) writes any data that the kernel does not accept immediately, so a stalled link
// cannot delay a call beyond its deadline. Frames are not interleaved: a frame of MaxCall bytes delays the others
// while it is transmitted, so large data should use ssi-bulk. A stream has at most 64 items or 1 MiB in flight; the
// rest waits at the sender. A small item costs as much as a call, so senders should batch.
//
// # Streams
//
// OpenBulk makes a connection for each stream. OpenPooled frames the data (pooled.go), so that the connection can
// carry another stream once both sides have ended the last one (pool.go). The peer checks membership and fencing for
// every stream. A peer that does not know pooled streams ignores the offer, and gets a plain one.
//
// # Interconnects
//
// A peer may have an address on each network that connects the nodes. A new connection uses the first address that
// answers. The last working address is tried first, then the others in the peer's order of preference. After
// attemptDelay without an answer, the next attempt starts in parallel (as in RFC 8305). A connection never changes
// networks: if its network fails, it times out (TCP_USER_TIMEOUT; Limits.MessageTimeout for messages) and the next
// connection takes another path. Connections survive the loss of a link only on a bonded interface.
//
// A path may silently drop large packets. Messages therefore always use small TCP segments. After a call or a
// connection attempt times out, the transport tests the path (path.go). While only small packets pass, all new
// connections to that peer use them.
//
// # Membership
//
// SetView passes the membership to the transport. When a peer leaves the membership or has a new incarnation, every
// call and stream to or from its old incarnation fails immediately with errno.Unavailable. The transport itself
// never declares a peer dead, and calls have no keepalives.
//
// Calls and streams are refused with errno.Stale if the caller is not a member in a local view at least as new as
// its own. A caller with a newer view is served. The methods and stream names in Config.Control implement the
// membership itself, so they are exempt from this check and from fencing. ssi-raft is entirely exempt, because raft
// has its own terms. Requests that are not exempt wait for Config.Started.
//
// # Limits
//
// See Limits. Send never blocks: its bounded per-peer queue drops the oldest messages first, because raft needs the
// newest. Streams are limited per peer and direction, and calls in progress per connection by count and bytes; the
// excess fails with errno.Full. Handshakes from unknown addresses are limited in total and per address. Peer
// addresses have a separate quota, so unknown hosts cannot lock members out. Every unary call has a deadline
// (Limits.CallTimeout by default); a streaming call may last as long as both ends are members. A call for a user
// other than root (rate.WithUser) first waits for that user's share of the connection.
//
// At most Limits.BulkProcs goroutines process bulk data at once (see turns). This leaves one Go scheduler processor
// free for messages, one for the reader that blocks in the kernel, and one for another such goroutine in the
// program. No throughput is lost if GOMAXPROCS is the number of CPUs plus three.
//
// # Goroutines
//
// Close waits for all of these goroutines:
//
//   - one per listener and one per accepted connection;
//   - one per running handler, unless it runs in the reading goroutine;
//   - per call connection, one that detects closure and one while writes are backlogged;
//   - per peer with messages to send, a writer and one that detects closure;
//   - one per pooled stream that has ended, until the peer ends it too; on the server, until the next hello;
//   - one per peer whose path is being tested;
//   - one per address while connecting to a peer with several addresses.
//
// # Locks
//
// Transport.mu guards the peer and connection tables and is never held during I/O or a callback. outbox.mu guards
// one queue. refusals.mu, link.mu, peer.mu, eager.mu, the locks of the handshake quotas (rate.Places), and
// clientConn.mu and serverConn.mu (call tables) are leaf locks. No two of these locks are held together. A
// connection's rmu and wmu serialise its reads and writes and are taken before socket.wmu; none of the three is
// taken under Transport.mu. The locks of a pooledStream are taken before those of its connection and Transport.mu.
// pool.mu is a leaf lock.
//
// # Invariants
//
// The package must never let data from an unauthenticated peer past the handshake, make membership decisions, wait
// without a deadline before authentication, or take a peer's node number from anything but its certificate.
package ics
