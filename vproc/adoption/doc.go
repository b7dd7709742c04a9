// Package adoption keeps the IDs of adopted processes reserved on their home nodes.
//
// An adopted process has left its home node for good, or has outlived it. It has no surrogate there, and depends only
// on its host, the node where it runs. Its PID, and the IDs of its threads, process group and session, still belong to
// the PID ranges of other nodes. Those nodes must not allocate them again, and must be able to find the process.
//
// The hosts' kernels are the only record. A home node asks all members which of its IDs they use (Report), merges the
// answers (Holds), and passes them to its rexecd. That keeps a holder for each process, which forwards signals, and a
// placeholder process for each other ID. The home node asks when it starts, when a host tells it of a change, when the
// membership changes, and every refreshTime while it holds any ID. See decision 0105.
//
//	report.go    pure: the messages, and how they are merged
//	service.go   the node daemon's part
//	claim.go     the IDs of a job that is restarted from a checkpoint
//
// Service.Run has one goroutine that asks, and one that notifies other home nodes. Their calls to several nodes run in
// parallel. Service.mu is a leaf lock.
//
// The package must never release an ID because a member did not answer.
package adoption
