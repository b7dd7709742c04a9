// Package rexec runs commands on other nodes as if they were local, and migrates processes. Run is the client library
// for user commands. Server runs in the node daemon. Daemon is the rexecd daemon, which owns the running commands.
//
// Run connects to the local socket (method ssi.exec.Run, upgraded to frames). The local node daemon adds the caller's
// identity, as reported by the kernel, and relays whole frames over a bulk stream to the remote node daemon. The
// request then passes to rexecd and to the spawn daemon. The remote PID 1 reports the process's exit through its node
// daemon.
//
// # Execution environment
//
// The command inherits the caller's user, groups, working directory, environment, umask, resource limits, nice value
// and privileges. SSI_NODE is set to the node that runs it. A caller whose confinement cannot be reproduced is refused
// (internal/proc, confinement.go).
//
// If the caller's stdin and stdout are terminals, the command gets a terminal with the same modes and size. A session
// leader runs between the command and PID 1 so that ^Z works. The caller puts its terminal in raw mode, and stops and
// continues with the command. If stderr is not that terminal, it remains a separate stream.
//
// If stdin or stdout is not a terminal, the command still gets a controlling terminal if the caller has one, and
// descriptors that refer to the local terminal refer to the remote terminal. The caller's terminal copies the remote
// terminal's modes (commandTTY) and is read only when a remote process waits for input (demand). Passwords are
// therefore not echoed, and `onnode 2 cat f | less` leaves keyboard input to less. Nodes that run the first version of
// ssi provide no such terminal; they receive lines while the caller is in the foreground and its terminal is in
// canonical mode.
//
// Signals sent to the caller are forwarded to the command's process group. SIGTSTP becomes SIGSTOP if the command has
// no terminal. While the caller is in the background, so is the command: the remote kernel stops it when it reads
// (SIGTTIN), and the caller stops too. Stopping, continuing or killing the command directly has the same effect on the
// caller (waker.go).
//
// The caller exits when the command does, with the same status or signal. Status 127 means not found, 126 means not
// executable or no such directory, and 255 means no result. If the command's descendants still hold its outputs,
// another process (RunLinger) takes over the caller's outputs and forwards what the descendants write. A pipe's reader
// therefore sees end of file at the same point as with a local command.
//
// # Standard input
//
// As with a local command, unread input remains available to the next program. The caller initially sends little data
// ahead, and sends more each time the command has consumed everything (credit). A one-page pipe lets the remote node
// detect that moment (feed). The handling of unread data depends on the input:
//
//   - From a pipe, the caller consumes only what the command has read, as long as that is less than the pipe's
//     capacity (peeker). Beyond that, the caller reads ahead and consumes everything that it sends.
//   - In a regular file, the caller seeks back when the command exits.
//   - From a terminal, a socket or another user's pipe, the caller consumes everything that it sends.
//
// # Process identity
//
// A caller that only runs one command (Options.Surrogate) becomes the command's surrogate. The command takes the
// caller's process identity (place): its PID, parent, process group and session, if the remote node can provide them
// (Config.Places). The surrogate catches all signals and forwards them with their senders. Signals from the local
// terminal go to the remote members of the process group, through one surrogate per group and node (represents). All
// other signals go to the command alone, with the sender's identity. The caller's node notifies the remote node when a
// parent or a group or session leader exits, and when the surrogate is killed, which kills the command. It also
// records where its surrogates' processes run (Config.Places).
//
// Statements about the command's process group in other sections apply to commands that do not take the caller's
// identity. If the target is the caller's own node, the caller executes the command directly (Here).
//
// # Callers hosted by rexecd
//
// Such a caller usually does not keep running in its own process. The process shrinks to a minimal surrogate (package
// surrogate), and rexecd runs the same caller code on its behalf (self.go). A journal lets a restarted rexecd
// continue.
//
//	shrink.go              conversion to a surrogate
//	held.go, journal.go    the hosted caller (held); state that survives a restart
//	heir.go                the output forwarder (heir), which takes over a link after its command exits or migrates
//	locks.go, reserve.go   locks that the caller inherited
//	errand.go              socket calls that surrogates make for the iod daemon
//	programs.go            the files that surrogates execute
//	terminal.go            the terminal shared by the commands of a session
//
// # Migration
//
// Migration turns a running process into a remote command and leaves a surrogate behind. Unlike other commands, a
// migrated process survives the loss of its caller's node. During a migration, each side has a thread for ptrace(2),
// and the target also has a reader goroutine. A node runs at most maxMoves outgoing migrations at a time, each of up
// to maxParty processes.
//
//	migrate.go, calls.go        migration requests, in the node daemon
//	launch.go                   migration at exec time
//	order.go                    the node daemon's request to rexecd, which does all the rest
//	party.go, company.go        the steps for a migration group (usually one process) on the source; on the target
//	departure.go, move.go       code common to all migrations; the stream between two nodes
//	leaving.go, moved.go        migration from the home node; the migrated process's caller
//	onward.go, follow.go        migration from another node; the caller's side of it
//	arrival.go, homecoming.go   the target side
//	memory.go, precopy.go       when to send memory; sending it before the freeze
//	pages.go                    the interface to package postcopy, for memory sent later
//	tunnel.go                   streams between nodes for package steer, for files that stay behind
//	children.go                 children that stay behind
//	remnant.go                  the intermediate surrogate (remnant), on a node other than the home node
//	signalled.go                signals sent through the pidfd of a remote child
//
// # Failures
//
// Only the caller's process and rexecd hold a command's state, so any connection or node daemon between them may fail
// at any time. The caller reconnects (caller.keep) and identifies the command by a secret session token (bond), and
// both sides resume (package resume). A disconnected command waits as long as the caller's node is a member and has
// not reported the caller's exit. A stopped caller cannot reconnect, so it is continued if its command is not stopped
// (ask). Callers and nodes of the first version have no session tokens; for them, a command ends with its connection.
//
// When the caller dies or its node leaves the cluster, the command's session gets SIGHUP and SIGCONT, and its process
// group gets SIGKILL after hangupTime. Processes that left the session keep running. Each attached command is recorded
// under RunDir/rexec by PID and pidfd inode, so that a restarted rexecd can hang up its predecessor's commands. Fence
// kills all commands run for other nodes, including their descendants. rexecd does the same if the node daemon is
// absent for the duration of a lease. Local users keep their processes and may start more.
//
// # Goroutines
//
// Each goroutine exits when its connection or files are closed, and its owner waits for it.
//
//	command               the connection handler, one per output, one for stdin and one for the exit; two more for
//	                      a separate controlling terminal; one until a process with children waits for input, and
//	                      one per child that arrived before that process
//	relay                 two, plus one per process represented by a placeholder process
//	caller                one for signals, one for reconnecting, one while it may be stopped and needs to continue,
//	                      and one for a controlling terminal
//	held                  those of a caller, plus one that watches the surrogate
//	heir, remnant         three per output forwarder, and one per intermediate surrogate
//	inherited CFS locks   one alongside the caller, and two until the command exits
//	control, news         one each, for requests and events between the two daemons; two per tunnel
//	awaitBack             one per surrogate without a relay, until the surrogate exits
//
// # Locks
//
//   - handlers.mu guards a server's tables. It is acquired before news.mu, which guards process locations.
//   - hangups.mu, control.mu and idle.mu are leaf locks.
//   - command.joining, command.wmu and caller.wmu are held while writing frames. caller.wmu is also held while the
//     command migrates.
//   - command.telling is held from announcing a migration until announcing its end. It is acquired before command.wmu.
//   - remnant.mu is acquired before the lock of Places, which is acquired before handlers.mu.
//   - terminal.mu and journal.mu are acquired after handlers.mu.
//   - queue.mu and credit.mu guard counters.
//
// The locks in the first two items are never held while blocking, except for up to noteTime to notify the other
// daemon.
//
// # Limits
//
// The package allows MaxRunning commands and as many relays, proc.MaxSpec bytes of arguments and environment, and
// maxData bytes per frame. It keeps up to maxIdle idle streams to each node. If an idle stream does not respond within
// staleTime, the caller discards it and tries another.
//
// At most stdinWindow bytes of stdin are in flight. Only stdin needs credit-based flow control, so that a signal is
// never stuck behind unread input. Outputs rely on the connection's back-pressure, so a caller that does not read
// stderr also blocks stdout. Writes have no deadline, because the caller may be a pager. The peer's exit, Fence and
// Close interrupt them.
//
// The package must never run a command for a caller that the kernel has not identified, or trust credentials supplied
// by the caller.
package rexec
