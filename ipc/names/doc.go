// Package names finds the node that has an IPC name, and ensures that only one node at a time creates a new name.
//
// The kernels' tables are the only record, so a dead node's names disappear with it. A lookup queries the nodes that
// may have the name. To create a name, a node first starts reporting its claim in answers, and then queries. If two
// nodes see each other's claim, the higher-numbered one backs off (Dekker's algorithm).
//
// A table from New queries every node. One from Service.Table first asks the index node, which is the lowest-numbered
// member. That returns the candidates: a superset of the nodes that have or claim the name. For a new name there are
// none. Decision 0099 explains why this is exact.
//
//	names.go     lookups and claims
//	moves.go     names that move between nodes
//	index.go     pure: what the index node knows
//	record.go    pure: what a node has told the index, and which nodes it can rely on to do so
//	server.go    the index node
//	member.go    requests to the index node
//	watch.go     names in a directory, which any program can change
//	service.go   the connection to iod
//
// The index is in memory, and is valid for one epoch of the membership. The first lookup in an epoch, or after a
// restart of the index node's iod, rebuilds it from the listings of all members.
//
// # Goroutines and locks
//
// Service.Run has one goroutine that follows the lease, and for each table one that updates the index and one that
// watches its directory. Calls to several nodes run in parallel. indexServer.listing is held while listings are
// fetched. Table.mu and indexServer.mu are leaf locks.
//
// # Limits
//
// The index has at most maxNames names of each kind from each node. A node that has more is a candidate for all names.
//
// The package must never assume that an unresponsive node does not have the name.
package names
