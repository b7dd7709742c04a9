// Package dhcp is the cluster's DHCPv4 server. It assigns addresses to the cluster's machines and tells their
// firmware what to boot. It either manages its own pool, or acts as a proxy that supplies only boot information
// while an existing server assigns the addresses.
//
// # Clients
//
// Machines.Lookup decides which machines may boot. Such a machine gets its fixed address or one from Pool.Range. Any
// other machine gets an address from Pool.Guests, so that it can show on its console that it awaits approval;
// without a guest range it gets no answer. Guests cannot starve approved machines, because they have a separate
// range, short leases and their own rate limit. A machine is identified only by its MAC address, because its
// firmware, boot loader and operating system use different client identifiers.
//
// # Structure
//
// Core takes the time, a request and the leases, and returns a reply, lease changes and events. It has no clock,
// socket, goroutine or lock. Server drives Core with two UDP sockets bound to an interface (ports 67 and 4011) and a
// packet socket. The packet socket reaches machines that cannot answer ARP yet, and detects other servers.
// github.com/insomniacslk/dhcp/dhcpv4 encodes and parses the packets.
//
// # Leases
//
// An address is acknowledged only after Store has committed the lease, so another instance with the same store can
// take over. The store must reject writes from a superseded server, so that no address is assigned twice. To allow
// for clock differences, a lease is kept for Grace beyond its advertised duration. Offers exist only in memory: the
// server that is active when a machine accepts an offer grants it if the address is free. A declined address is
// withheld for Quarantine.
//
// # Goroutines and locks
//
// Serve runs one goroutine for each of the three sockets, one that commits to the store, and one that searches for
// other servers, and waits for them. Server.mu guards Core, and Server.limitMu guards the event rate limiter. They
// are never held together or while blocking. Machines is called under Server.mu, so it must answer from memory and
// must not call the server. Report is called without a lock and must not block.
//
// # Limits
//
// There are at most MaxPools pools, with MaxPool addresses per range. Core's memory is bounded by the number of
// addresses, not of clients. At most maxQueue requests wait for the store; after that the kernel's socket buffer
// fills and drops packets. A commit covers up to maxBatch requests and times out after commitTime. Events are
// limited to one per minute for each kind and address.
//
// The package must never route, configure an interface, resolve a name, or answer for an address that another server
// manages.
package dhcp
