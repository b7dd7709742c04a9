// Package stdio carries the standard streams and the terminal of a remote command. It exchanges frames through
// functions that its user supplies, and must never depend on how they reach the other node.
//
// On the caller's side, Sender reads the input, and RawTerminal or CallerTTY manages the terminal. On the command's
// side, CommandIO owns the pipes, and TerminalTable the pseudoterminals.
//
// # Standard input
//
// As with a local command, unread input remains available to the next program. The caller initially sends little data
// ahead, and sends more each time the command has consumed everything (Credit). A one-page pipe lets the remote node
// detect that moment (feed). The handling of unread data depends on the input:
//
//   - From a pipe, the caller consumes only what the command has read, as long as that is less than the pipe's
//     capacity (peeker). Beyond that, the caller reads ahead and consumes everything that it sends.
//   - In a regular file, the caller seeks back when the command exits.
//   - From a terminal, a socket or another user's pipe, the caller consumes everything that it sends.
//
// # Goroutines, locks and limits
//
// CommandIO runs one goroutine per stream, and two for a separate controlling terminal. They exit when the link has
// ended and the files and queue are closed. Sender.Run starts one goroutine, and abandons it only if a read is stuck.
//
// TerminalTable.mu is acquired before terminal.mu. The other locks are leaf locks. At most protocol.StdinWindow bytes
// of input are in flight.
package stdio
