// Package migrate moves running processes between nodes. A migrated process becomes a remote command (package rexec),
// and leaves a surrogate on its home node. A process that runs away from its home node is called a guest.
//
// Coordinator runs in the node daemon. It checks a request and sends an order to rexecd.
// Engine runs in rexecd on both nodes and does the rest. It reaches commands and surrogates only through Host.
//
// Start reading at migration.go, which has the steps in order:
//
//  1. Prepare the target and the sockets while the processes still run.
//  2. Freeze the processes with ptrace(2).
//  3. Dump their state (package image).
//  4. Restore frozen copies on the target.
//  5. Commit by ending the originals and resuming the copies, or abort by resuming the originals.
//
// A copy must never run before the commit, and a timeout must never decide whether the commit happened. If the stream
// breaks, the target asks the source (CommitQuery).
//
// # Files
//
//	coordinator.go, syscalls.go, launch.go   requests by command, by system call or /proc, and at exec time
//	checks.go, mounts.go                     which processes may migrate, and whose /dev they get
//	order.go                                 the protocol between the node daemon and rexecd
//	direct.go                                streams to the rexecd of other nodes
//	stream.go, query.go                      the protocol between source and target
//	source.go, group.go, route.go            one process on the source; several; leaving home or another node
//	target.go, group_target.go               one process on the target; several
//	job.go, job_*.go                         a group that leaves no surrogates, and that the target adopts
//	job_recall.go                            a job that joins the caller of its first process
//	checkpoint.go, checkpoint_*.go           saving a job to a file, and restarting it
//	early.go                                 creating the task on the target before the freeze
//	memory.go, precopy.go, postcopy.go       when to send memory; before the freeze; after the commit
//	template.go                              pages that the members of a group share since fork(2)
//	recover.go, recover_target.go            finishing a migration after a crash of rexecd
//	fifo_claims.go                           the FIFOs of an arriving job
//	group_commit.go                          finishing the commit of a group after such a crash
//	pending.go                               waiting for the previous migration of a process
//	ipc.go                                   SEM_UNDO adjustments and message queue notifications
//
// # Goroutines, locks and limits
//
// During a migration, each side has a thread for ptrace(2), and the target also has a reader goroutine. For
// rfork, a goroutine surveys the parent while that forks. The source has one that reads from the node daemon, which
// has two for each stream that is not direct. Each direct tunnel has one. EngineConfig.Tasks owns those that finish
// post-copy or an interrupted migration, and those that free old memory.
//
// The Lock in each configuration belongs to the daemon, and is never held while calling Host. The other locks are leaf
// locks.
//
// A node runs at most maxMigrations outgoing migrations at a time, each of up to maxGroupSize processes, or
// api.MaxJobSize for a job.
package migrate
