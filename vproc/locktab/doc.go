// Package locktab lists the file locks of the cluster for /proc/locks, and warns about directories and special files
// that are locked on two nodes.
//
// The kernel does not know the locks that a FUSE server manages, so each node collects them from its daemons
// (Config.Sources). It adds the locks that its own kernel holds on shared file systems. These are locks on
// directories and special files, which FUSE never forwards, so they exclude local processes only.
//
// Nothing is cached: each listing asks all nodes, and fails if one does not answer. Nodes and daemons of a version
// without this package report no locks.
//
// Goroutines: one for each node during a listing, which waits for them. Locks: none. Limits: listTime for a listing;
// the locks of a node must fit into one message.
package locktab
