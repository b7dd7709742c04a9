// Package cluster runs the cluster protocol on this node. It drives cluster/core with a clock, a disk
// (cluster/raftlog) and a transport (cluster/ics), publishes the core's decisions, and provides the registry to the
// rest of the daemon.
//
// # Goroutines
//
// Run starts these goroutines and waits for them.
//
//	loop       owns the Core, the registry's Store and the durable log; other goroutines send it closures
//	snapshot   compacts the log for the loop; one at a time
//	fence      stops serving and leader work at the core's deadlines, even if the loop is blocked on disk I/O
//	urgency    raises the scheduling priority of this process while its lease renewal is late
//	tenure     one for the raft leader's work and one for the cluster leader's (Config.InitWork); runs the work
//	           and waits for it, under a context that the fence cancels when leadership ends
//	goUp       brings this node UP; stayDrained then returns a drained one to SHUTDOWN
//	found      writes a new cluster's secrets to the registry
//	savePeers  saves the addresses of the other nodes
//	inquire    asks the other nodes for this node's state while it cannot obtain a lease
//	watchRoom  reports to the core whether the disk has space for the log
//	serve      accepts connections (in cluster/ics)
//
// # Lock order
//
// The order is fence.mu, tenure.mu, Published.mu. fence.mu is held during Transport.SetServing and Config.OnServing,
// so OnServing must not call the Cluster. The loop also takes fence.mu: work that the core has revoked must stop
// before a message is sent that lets another node take over.
//
// # Limits
//
// The loop's queue holds maxInbox messages and maxInboxBytes bytes; further messages are dropped, as if lost by the
// network. Calls wait for the loop until their context is canceled. The core limits outstanding proposals. Hooks run
// one at a time, for at most hookTimeout. A hook that still runs hookEnd after being killed is left to a detached
// goroutine.
//
// # Invariants
//
// The package must never send a message before the state that it promises is on disk, serve after ServingUntil,
// continue after a failed write, or start with an empty log if a log existed before.
package cluster
