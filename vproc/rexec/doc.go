// Package rexec runs commands on other nodes as if they were local. Run is the client library for user commands.
// Server runs in the node daemon. Daemon is the rexecd daemon, which owns the running commands.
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
// terminal's modes (stdio.CommandTTY) and is read only when a remote process waits for input. Passwords are therefore
// not echoed, and `onnode 2 cat f | less` leaves keyboard input to less. Nodes that run the first version of ssi
// provide no such terminal; they receive lines while the caller is in the foreground and its terminal is in canonical
// mode.
//
// Signals sent to the caller are forwarded to the command's process group. SIGTSTP becomes SIGSTOP if the command has
// no terminal. While the caller is in the background, so is the command: the remote kernel stops it when it reads
// (SIGTTIN), and the caller stops too. Stopping, continuing or killing the command directly has the same effect on the
// caller (server_waker.go).
//
// The caller exits when the command does, with the same status or signal. Status 127 means not found, 126 means not
// executable or no such directory, and 255 means no result. If the command's descendants still hold its outputs,
// another process (RunLinger) takes over the caller's outputs and forwards what the descendants write. A pipe's reader
// therefore sees end of file at the same point as with a local command.
//
// # Process identity
//
// A caller that only runs one command (Options.Surrogate) becomes the command's surrogate. The command takes the
// caller's process identity (proc.Place): its PID, parent, process group and session, if the remote node can provide
// them (DaemonConfig.Places). Such a command is called placed. The surrogate catches all signals and forwards them
// with their senders. Signals from the local terminal go to the remote members of the process group, through one
// surrogate per group and node (represents). All other signals go to the command alone, with the sender's identity.
// The caller's node notifies the remote node when a parent or a group or session leader exits, and when the surrogate
// is killed, which kills the command. It also records where its surrogates' processes run (Config.Places).
//
// Statements about the command's process group in other sections apply to commands that do not take the caller's
// identity. If the target is the caller's own node, the caller executes the command directly (Here).
//
// # Callers hosted by rexecd
//
// A caller with Options.Small usually does not keep running. Its process shrinks to a minimal surrogate (package
// surrogate), and rexecd runs the same caller code on its behalf (callerProcess). A journal lets a restarted rexecd
// continue. The command starts as soon as rexecd traces the caller, while that is still shrinking (hosted_shrink.go).
// Package early may have sent the request before Run is called (Options.Sent).
//
// # Migration
//
// Package migrate turns a running process into a remote command and leaves a surrogate behind. This package provides
// the commands and surrogates, through the migrate.Host interface. Unlike other commands, a migrated process survives
// the loss of its caller's node. Images, pages and packets travel directly between the two rexecd daemons (direct.go),
// or through the node daemons if either node runs an earlier release (server_tunnel.go).
//
// # Structure
//
// Package protocol defines the messages, package lifecycle decides when commands start and end, and package stdio
// copies standard I/O. Here, client.go and caller*.go are the caller, and server*.go run in the node daemon. The rest
// is rexecd, whose components are connected in daemon.go:
//
//	nodeLink            daemon_link.go          the control connection to the node daemon
//	commandRunner       command*.go             starts and serves commands
//	processTable        process*.go             their processes and exits
//	sessionTable        sessions.go             their session tokens, for reconnecting
//	callerHost          hosted*.go              callers that run on behalf of surrogates
//	journalStore        hosted_journal.go       their state that survives a restart
//	pinTable            lock_pins.go            the locked files of callers
//	forwarderSet        forwarder.go            output forwarders, for descendants that outlast a command
//	intermediateTable   intermediate*.go        surrogates on nodes other than the home node
//	adoptedTable        adopted.go              processes of other home nodes that have no caller
//	holderTable         holders.go              the IDs that adopted processes use on other nodes
//	childMirrors        children.go             local representatives of remote children
//	surrogateCalls      surrogate_calls.go      system calls in surrogates, for iod and package standin
//	programStore        surrogate_programs.go   the files that surrogates execute
//	migrationHost       migration*.go           the implementation of migrate.Host
//
// # Failures
//
// Only the caller's process and rexecd hold a command's state, so any connection or node daemon between them may fail
// at any time. The caller reconnects (caller.keepConnected) and identifies the command by a secret session token, and
// both sides resume (package resume). A disconnected command waits as long as the caller's node is a member and has
// not reported the caller's exit. A stopped caller cannot reconnect, so it is continued if its command is not stopped
// (protocol.CallerQuery). Callers and nodes of the first version have no session tokens; for them, a command ends with
// its connection.
//
// When the caller dies or its node leaves the cluster, the command's session gets SIGHUP and SIGCONT, and its process
// group gets SIGKILL after hangupTime. Processes that left the session keep running. If only the caller of a placed
// command is lost, these signals go to the command's process alone. Each attached command is recorded
// under RunDir/rexec by PID and pidfd inode, so that a restarted rexecd can hang up those that it cannot resume from
// their journals (command_recover.go, package persist).
// A caller that reconnects too late learns of its loss only after the process has exited (endAbandoned).
//
// While the node has no lease, the commands of other nodes and their descendants are frozen (Server.Suspend,
// guestLease). They are killed if the node leaves or was declared dead. Local users keep their processes and may start
// more.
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
//	hostedCaller          those of a caller, plus one that watches the surrogate
//	outputForwarder       three
//	intermediate          one
//	processTable          one that looks for lost exit reports
//	inherited locks       one in the relay, two in the caller's rexecd, and two until the command exits
//	control, nodeLink     one each, for requests and events between the two daemons; two per tunnel
//	watchSurrogate        one per surrogate without a relay, until the surrogate exits
//
// # Locks
//
//   - handlers.mu guards the tables of a Server, or of all components of a Daemon, including those in packages
//     migrate and stdio. It is acquired before nodeLink.mu, which guards process locations.
//   - hangups.mu, control.mu, pinTable.mu, streamPool.mu and viewCache.mu are leaf locks.
//   - command.attachMu, command.wmu and caller.wmu are held while writing frames. caller.wmu is also held while the
//     command migrates.
//   - command.announceMu is held from announcing a migration until announcing its end. It is acquired before
//     command.wmu.
//   - intermediate.mu is acquired before the lock of Places, which is acquired before handlers.mu.
//   - guestLease.mu is acquired before handlers.mu.
//   - The locks of package persist are acquired after handlers.mu.
//
// The locks in the first two items are never held while blocking, except for up to controlTimeout to notify the other
// daemon.
//
// # Limits
//
// The package allows maxCommands commands, MaxRunning relays, proc.MaxSpec bytes of arguments and environment, and
// protocol.MaxData bytes per frame. It keeps up to maxIdle idle streams to each node. If an idle stream does not
// respond within staleTimeout, the caller discards it and tries another.
//
// At most protocol.StdinWindow bytes of stdin are in flight. Only stdin needs credit-based flow control, so that a
// signal is never stuck behind unread input. Outputs rely on the connection's back-pressure, so a caller that does not
// read stderr also blocks stdout. Writes have no deadline, because the caller may be a pager. The peer's exit, Fence
// and Close interrupt them.
//
// The package must never run a command for a caller that the kernel has not identified, or trust credentials supplied
// by the caller.
package rexec
