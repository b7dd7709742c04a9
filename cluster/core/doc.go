// Package core implements one node's side of the cluster protocol as a pure state machine: consensus
// (go.etcd.io/raft), node leases and fencing, leadership, voter selection, joining and leaving, and exactly-once
// delivery of commands.
//
// The caller drives a Core with time (Tick), peer messages (Receive) and requests (Propose, Barrier, Leave). After
// each input the caller performs the actions that Ready returns, in the order documented at Output, and calls
// Advance. A Core has no clock, socket, goroutine or lock, takes randomness only from its seed, and never depends on
// map order. The same inputs therefore give the same outputs, which allows testing by simulation.
//
//	for {
//		wait for a message, a call, or the time that Wake returns
//		core.Tick(now, wall)             // now: CLOCK_BOOTTIME, read after waking
//		core.Receive(now, from, msg) …   // now: read after the message arrived
//		for out := core.Ready(); out != nil; out = core.Ready() {
//			persist, publish the status, send, deliver …
//			core.Advance()
//		}
//	}
//
// # Voters, learners and clients
//
// Only a few nodes have raft state: voters, and learners that are becoming voters. The other nodes are clients,
// which receive the committed log from the leader (Feed, and chunked snapshots) and need no disk. Every node applies
// the same entries in the same order, so each has the complete view and answers queries from memory.
//
// Raft IDs are never reused: each belongs to one process on one node, and a node that returns without its log gets a
// new ID. If one of two voters returns and reports that its log is lost, the other continues alone (survivor.go).
// Any other loss of quorum requires Force.
//
// # Node identity
//
// A node is the machine that receives the messages sent to its membership address. The certificate is not enough,
// because a machine may run on a copy of another's state (handshake.go). A peer that does not answer at that address
// is also tried at the address that it reports, but only if every decision needs the local node (elsewhere.go).
//
// Likewise, a disk may be rolled back, so a log is judged by the entries that its node acknowledged. The leader
// compares the log with those acknowledgements when a voter returns. After a reboot, a voter participates only once
// it has compared its log with those of enough others (restart.go). A node that has lost acknowledged entries gets a
// new raft ID. A rollback to a state in which the node is the only voter cannot be detected.
//
// # Time and leases
//
// Three rules prevent two nodes from acting at once. Each measures time on a single node, and holds while clock
// rates differ by less than 5%.
//
// Leader lease. The leader numbers its heartbeat rounds. A voter does not vote for another candidate for
// Timing.Election after it answers a round or after it starts. No other leader can therefore exist until 0.9
// Timing.Election after the leader SENT the latest round that a quorum answered. Raft's leadership transfer bypasses
// this rule, so a leader that has offered a transfer never claims the lease again in that term.
//
// Node lease. A node sends the leader a hello every quarter of the lease period, naming the last hello that was
// answered. Hellos from a node that receives no answers do not prove it alive. The leader grants leases only while
// its own lease is valid and after it has applied an entry of its own term. A grant lasts for Timing.NodeLease from
// when the node SENT the hello. The leader declares a node dead no earlier than Timing.LeaderLease after the last
// hello that it RECEIVED; a new leader counts from its election. A leader that has proposed a node's expiry never
// grants that incarnation another lease. A node has therefore always fenced itself before it is declared dead.
//
// Cluster leadership (Init in identifiers). The raft leader acts as cluster leader once the InitTaken of its term is
// applied, provided that it is a live, capable member and its lease is valid.
//
// # Limits
//
// A message has at most MaxMessage bytes, a command MaxCommand and a snapshot MaxSnapshot. A node has at most
// MaxPending outstanding proposals and barriers, each with a deadline and exactly one Outcome. The log is compacted
// every Config.SnapshotEntries entries or SnapshotBytes bytes.
//
// # Invariants
//
// The package must never trust a message beyond what its authenticated sender may claim about itself, answer from an
// old recovery generation, or reuse a raft ID whose log was lost.
package core
