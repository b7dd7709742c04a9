// Package steer keeps the sockets, pipes and own files of a process alive when it moves to another node.
//
// A socket of TCP or UDP has an owner: the node whose address it has. While it lives on another node, as a guest, a
// placeholder has its port at the owner, so that the kernel there gives it to nobody else and resets nothing. The
// owner copies what comes for it from raw sockets into a tunnel, and sends what comes back. The guest is in a network
// namespace in which every address is local, so it has the names that it had. No node changes its routes or firewall.
//
// What a node says about its guests is all that the owner knows: claims, said at a move and again in a report every
// reportTime. Tunnels and daemons may come and go, and packets be lost; TCP sends them again. Between the last packet
// that the old socket hears and the commit, packets wait in a queue; so they do while there is no tunnel.
//
// A pipe or a socket of unix(7) whose other end stays becomes a relay: the real one stays, too, the process gets
// another one, and between them is a connection of TCP that moves like any other. A regular file is served through
// such a relay, and through one goes what comes for a socket of unix(7) that others find by its name.
//
//	departure.go, arrival.go   the two ends of a move
//	owner.go, capture.go       routes and placeholders; raw sockets
//	guest.go, netns.go         claims and held packets; the namespace
//	relay.go, substitute.go    the copying; what a process has in place of a file that stays
//	pipe.go                    the messages of a pipe
//	files.go                   regular files
//	named.go                   sockets with names; listener.go and datagrams.go have the two kinds
//	follow.go                  a listener on CFS, which does not stay
//	flow.go, packet.go, tunnel.go
//
// Goroutines: one for each raw socket, each placeholder of UDP, each relay, and each end of a file or of the channel
// of a named socket; three for the guests of an owner; one that writes to each tunnel; one that ends forgotten routes.
// Close waits for all. Locks: Steering.mu, which guards all tables, then tunnel.mu. Neither is held while anything
// waits for another node.
//
// Limits: maxRoutes flows of an owner, maxRelays relays, maxQueued bytes in each queue,
// maxProxies senders of datagrams that can be answered. ICMP is not passed on.
//
// It must never let two sockets answer for one connection, or send a packet for a socket that is not its guest's.
package steer
