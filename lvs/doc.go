// Package lvs gives the cluster virtual addresses: one node, the director, has them on the wire and passes clients on
// to the servers of a table.Table.
//
// The registry has the table [cvip] of each node that has one; that of the lowest number counts. It also has the
// claim: which life of which node directs. A node writes its own by compare-and-swap when the life in it is over. So
// the claim is a lease: a node has stopped serving before it is declared dead (cluster/core).
//
// No kernel answers ARP for a virtual address. The director's daemon does, and looks at its lease before each answer:
// one that is cut off, killed or stopped is silent before the next one begins. Its kernel takes packets that are still
// sent to it until the lifetime of the addresses is over, which is renewed with the lease.
//
//	director.go   the loop, and who directs
//	settings.go   what the registry has
//	duty.go       what a node does in its kernel and on the wire
//	links.go      the interfaces for that
//
// Goroutines: Run is the loop, which owns everything but what Director.mu guards, a leaf. It has one goroutine that
// watches the registry, one for each address that is being probed, and those of the responders and the relay; it waits
// for all.
//
// Limits: config.MaxVirtual addresses of IPv4, on Ethernet. What failed is tried again every lookTime.
//
// It must never answer for an address without the lease, accept one before it was found to be unused, or touch the
// network of a cluster that has never had one.
package lvs
