// Package rexec runs commands on other nodes so that they feel local: Run, the library of
// the user commands; Server, in the role node; and Daemon, the role rexecd, which has the
// commands.
//
// Path: Run → local socket (method ssi.exec.Run, upgraded to frames) → the node
// role here, which fills in who the caller is from what the kernel tells and
// relays whole frames → bulk stream → the node role there → rexecd → the role spawn.
// The end of the process comes back from PID 1 through the node role there.
//
// # What is local-like
//
// The command has the caller's user, groups, directory, environment (and
// SSI_NODE, the node it runs on), umask, resource limits, nice value and privileges; a caller that is confined
// by what cannot be passed on is refused (internal/proc, confinement.go). If
// stdin and stdout of the caller are terminals, it has a terminal of the same
// modes and size, whose leader stands between it and PID 1 so that ^Z works;
// the caller's terminal is raw meanwhile, and stops and continues with the
// command. A stderr that is not that terminal stays separate. If stdin or stdout is
// something else, the command has a controlling terminal if the caller has one, and those of
// its files that are the terminal here are one there. The caller's takes over the modes of
// that one (commandTTY), and is read only when somebody there waits for input (demand): so
// passwords are not shown, and `onnode 2 cat f | less` leaves the keys to less. Nodes of the
// first version give none; they get lines while the caller is in the foreground and its
// terminal in line mode. Signals that reach the caller go to the command's process
// group; SIGTSTP arrives as SIGSTOP if it has no terminal. While the caller is in
// the background of its terminal, so is the command: the kernel there stops it
// when it reads (SIGTTIN), and the caller stops with it. Whoever stops, continues or
// kills the command itself has the caller do the same (waker.go).
//
// Exit status and death by signal are the command's; 127 not found, 126 not
// executable or no such directory, 255 no result. The end of the command ends
// the caller. If descendants of the command still hold its outputs, another process
// (RunLinger) holds those of the caller from then on and passes on what they write: who
// waits for the end of a pipe waits as long as after a local command.
//
// # Standard input
//
// What the command does not take of its input is left to the next program, as here. So
// little is sent ahead at first, and more each time that all was taken (credit). Of a pipe the
// caller takes only what the command took, as long as that is less than a pipe holds
// (peeker); then it reads ahead, and what was sent is gone. In a file it goes back in the end.
// A pipe of one page tells the other side when the command has taken all of it (feed). Of a
// terminal and a socket, and of a pipe of another user, the caller takes what it sends.
//
// # Places
//
// A caller that does nothing but run one command (Options.Surrogate) stands for it: the
// command has its PID, parent, process group and session, if the other node can give it
// them (Config.Places), and the caller is its surrogate. It catches all signals with
// their senders and passes them on: what the terminal here sent goes to the members of
// the process group there, by one surrogate of the group and node (represents); all else
// to the command alone, in the sender's name. The caller's node tells the other one when
// a parent or leader has ended here, and that the surrogate was killed, which kills the
// command. It tells where its surrogates' processes live (Config.Places).
//
// What is said below and above of a command's process group holds without a place. The
// caller's own node has it become the command itself (Here).
//
// # Small callers
//
// Such a caller is mostly not run by its own process. That becomes a surrogate (package surrogate), and the role
// rexecd runs the same code for it (self.go), with a journal that the next one goes on with.
//
//	shrink.go, held.go, journal.go   how it becomes one; the caller; what outlives the daemon
//	heir.go                          what goes on with a link when its command is over there
//	locks.go, reserve.go             locks that the caller has inherited
//	errand.go                        calls that they make for the role iod
//	programs.go                      the files that surrogates execute
//	terminal.go                      the one terminal of the commands of a session
//
// # Moves
//
// A running process becomes such a command, and what stays of it the surrogate. Unlike other commands it outlives its
// caller's node. Each side has a thread for ptrace(2) meanwhile, and the target one more goroutine, which reads.
// maxMoves leave a node at a time, each of up to maxParty processes.
//
//	migrate.go, calls.go      who asks, in the role node
//	launch.go                 a program that is to begin elsewhere
//	order.go                  its word to the role rexecd, which does all the rest
//	party.go, company.go      the steps of those that move together, mostly one; the same on the target
//	departure.go, move.go     what all ways share, and the stream between two nodes
//	leaving.go, moved.go      from its home; its caller
//	onward.go, follow.go      from another node; the caller's part in that
//	arrival.go, homecoming.go the target
//	memory.go, precopy.go     when its memory is sent; before it stops
//	pages.go                  the way to package postcopy, for memory that comes later
//	tunnel.go                 the streams of package steer between nodes, for files that stay
//	children.go, remnant.go   children that stay; its surrogate on another node than its home
//	signalled.go              signals by the pidfd of a child that is elsewhere
//
// # Loss
//
// Only the caller's process and rexecd hold anything of a command. What is between them may
// break at any time, be it a connection or a role node: the caller connects again
// (caller.keep), names the command by a token that nobody else has (bond), and both go on
// where they were (package resume). A command without a caller waits, as long as its node is
// a member and does not say that the caller has ended; a caller that is stopped, and so cannot connect, is
// continued when its command is not stopped (ask). Callers and nodes of the first
// version know no tokens: for these a command ends with its connection.
//
// When the caller dies, the command's session gets SIGHUP and SIGCONT, and its process
// group SIGKILL after hangupTime; processes that left the session stay. So it does when
// the caller's node leaves the membership. Each attached command is noted under
// RunDir/rexec by PID and pidfd inode, so that a new rexecd hangs up what an earlier one
// left. Fence kills what runs for other nodes, with all that it started, and so does rexecd
// when there is no node role for the time of a lease; users of this node keep theirs, and
// may start more.
//
// # Goroutines
//
// Closing the connection or the files ends each of them, and its owner waits.
//
//	command   the handler's own for the connection, one for each output, one for stdin, one for the end;
//	          two more for a controlling terminal beside its files; one until a process with children waits for
//	          input, and one for each child that has come before it
//	relay     two, and one for each process that a stand-in stands for
//	caller    one for signals, one that connects anew, one while it may be stopped and is to go on; one more
//	          for a controlling terminal
//	held      those of a caller, and one that watches its surrogate; an heir has three, and a remnant one
//	inherited CFS locks   one beside the caller, and two until the command has ended
//	control, news   one each, for what the two roles tell each other; two for each tunnel
//	awaitBack one for each surrogate without a relay, until its end
//
// # Locks
//
//	handlers.mu   the tables of a server; before news.mu and whereabouts, which guard who lives where
//	hangups.mu, control.mu, idle.mu   leaves
//	command.joining, command.wmu, caller.wmu   held while frames are written; the last also while its command moves
//	command.telling   from the news of a move to that of its end; before command.wmu
//	remnant.mu   before the lock of Places, which is before handlers.mu
//	terminal.mu, journal.mu   after handlers.mu
//	queue.mu, credit.mu   counters
//
// None of the first two lines is held while anything blocks but a note to the other role, for noteTime.
//
// # Limits
//
// MaxRunning commands and relays each, maxIdle streams to a node that wait for a command (one that does not answer
// within staleTime is given up, and the caller tries another), proc.MaxSpec bytes of arguments and environment,
// maxData bytes a frame, stdinWindow bytes of stdin under way: the only flow that needs credit, so that a signal is
// never stuck behind input that nobody reads. Outputs rely on the connection's back-pressure; a caller that does not
// read its stderr holds up its stdout too. Writes have no deadline (the caller may be a pager): the end of the peer,
// Fence and Close end them.
//
// The package must never run anything for a caller that the kernel did not
// name, or take credentials from the caller's word.
package rexec
