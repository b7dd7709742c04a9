// Package steer keeps a process's sockets, pipes and node-local files working when the process migrates.
//
// The owner of a TCP or UDP socket is the node whose address the socket uses. A socket on any other node is called a
// guest. A placeholder socket reserves the guest's port on the owner, so that the owner's kernel neither reassigns the
// port nor sends resets. The owner captures the guest's packets with raw sockets, forwards them through a tunnel, and
// transmits the replies. The guest is in a network namespace where every address is local, so it keeps its original
// addresses. No node changes its routes. Only an owner that reboots adds a firewall rule; see reboot.go.
//
// Packets of up to 64 KiB cross the tunnel whole. The owner gives them whole to its network device if no firewall or
// IPsec policy needs to see the segments, and otherwise sends each segment through the IP layer.
//
// The owner knows about guests only through claims, which the hosting node sends during a migration and repeats every
// reportTime. Tunnels and daemons may restart and packets may be lost; TCP retransmits them. Packets are queued from
// the time the old socket stops receiving until the migration commits, and whenever there is no tunnel.
//
// A pipe or unix(7) socket whose other end stays behind is relayed. The original also stays, the process gets a
// substitute, and a link of package relay joins the two. Such relays also serve regular files and carry the traffic of
// named unix(7) sockets. With a node of release e6d5524d, a migrating TCP connection takes the place of the link.
//
// A process that leaves a node for good takes its loopback and wildcard sockets into the target's own namespace, and
// gets no new relays; see Departure.Detach. The same applies to sockets whose address follows the process.
//
// Everything survives a crash of the daemon; see Recover.
//
//	departure.go, arrival.go        the source and target of a migration
//	leaving.go, group.go            a socket that leaves; sockets that must migrate together
//	quiet.go                        waiting for a process to accept its pending connections
//	pending.go                      a job's TCP connections that are still not accepted
//	detach.go                       sockets that need no owner afterwards
//	held_ports.go                   the ports of listeners that have just left for good
//	mirror.go                       guests' listeners on the host's loopback
//	virtual.go                      connections and listeners of the virtual addresses, when their node is drained
//	reboot.go                       routes across a reboot of the owner
//	owner.go, capture.go            routes and placeholder sockets; raw sockets
//	offload.go, bypass.go           sending large packets whole; when that is allowed
//	mtu.go                          splitting segments that are too large
//	stock.go                        new sockets for an arrival
//	guest.go, netns.go              claims and queued packets; the network namespace
//	recover.go, *_records.go        taking over the sockets, relays and channels of a crashed daemon
//	transit.go                      the same for sockets whose migration it was committing
//	substitute.go, links.go         substitutes for files that stay behind; their relays
//	shared_pipe.go                  one substitute for a parent and its child
//	tcprelay*.go                    the relays for release e6d5524d
//	files.go                        regular files
//	named.go                        named sockets; listener.go and datagrams.go implement the two kinds
//	follow.go                       listeners on CFS, which migrate with the process
//	web.go, vacate.go               a job's datagram sockets, bound sockets and pending connections
//	flow.go, packet.go, tunnel.go   flows, packets and tunnels
//
// There is one goroutine per raw socket, UDP placeholder, tcpRelay, and end of a file or of a named socket's channel.
// Three goroutines serve the guests of each owner, one writes to each tunnel, one expires stale routes, and one
// expires saved routes. Close waits for all of them. Steering.mu guards all tables and is acquired before tunnel.mu.
// Neither is held while waiting for another node.
//
// The package allows maxRoutes flows per owner, maxRelays TCP relays, maxQueued bytes per queue, and maxProxies
// datagram senders that can receive replies. Users have shares of the flows, relays and queues. ICMP is not forwarded.
//
// The package must never let two sockets answer for one connection, or send a packet for a socket that is not one of
// its guests.
package steer
