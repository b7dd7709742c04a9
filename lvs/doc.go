// Package lvs provides the cluster's virtual addresses. One node, the director, answers for them on the network and
// forwards clients to the servers in a table.Table.
//
// The registry stores the [cvip] table of every node that configures one; the table of the lowest-numbered node
// applies. The registry also stores the claim, which names the director's node and its incarnation. When that
// incarnation ends, a node writes its own claim by compare-and-swap. The claim thus acts as a lease, because a node
// stops serving before it is declared dead (cluster/core).
//
// The director's daemon, rather than any kernel, answers ARP requests and neighbor solicitations for a virtual
// address, and it checks its lease before each reply. A director that is partitioned, killed or stopped therefore
// stops replying before its successor starts. Its kernel accepts packets still sent to it until the address lifetime,
// which is renewed with the lease, expires.
//
//	director.go   the main loop and director election
//	settings.go   the state in the registry
//	duty.go       a node's kernel configuration and network activity
//	links.go      the network interfaces involved
//	announce.go   telling the director candidates of this node's connections
//
// Run is the main loop and owns all state except that guarded by Director.mu, a leaf lock. Run starts one goroutine
// that watches the registry, one that announces connections, one per address being probed, and the goroutines of the
// responders and the relay. It waits for all of them.
//
// The package supports up to config.MaxVirtual addresses, on Ethernet only. Failed operations are retried every
// lookTime.
//
// The package must never answer for an address without the lease, accept an address before verifying that it is
// unused, or change the network of a cluster that has never had a virtual address.
package lvs
