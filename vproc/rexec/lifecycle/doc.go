// Package lifecycle decides when a remote command starts, when it may run, and when its end is reported. It has no
// goroutines, clocks or system calls, and its types are not safe for concurrent use. Package rexec drives it.
//
// A command runs on a host node, for a caller on its home node. On the host it has these states:
//
//	state     event                                    next      decided by
//	unknown   a request arrives with an unused token   running   Sessions
//	running   the host's lease expires                 frozen    Lease
//	frozen    the lease is renewed                     running   Lease
//	frozen    the host was declared dead and rejoins   ended     killed before the first renewal
//	running   the process is reaped                    ended     Processes
//	ended     the caller has closed or is gone         spent     Sessions
//
// The caller exits when it gets the result, when the host says that the token is spent, or when the host is declared
// dead. If the caller is killed, Answer decides how long its parent must wait.
//
// TestSimulation checks these properties under partitions, delayed messages and daemon restarts:
//
//   - A command starts at most once.
//   - After wait(2) has reported the caller's end, the command does not run.
//   - A reported exit status is that of the command.
//   - After the faults have ended, every caller learns the end of its command.
//
// The second property assumes that one of the host's two daemons runs when the lease expires. It does not hold for a
// caller that is killed before its command has started, or while the home node has no lease or no rexecd, or whose
// command has a different PID. The host ends such a command when it learns that the caller is gone.
package lifecycle
