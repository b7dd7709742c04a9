// Package spawn implements the spawn daemon, which creates the processes of remote commands.
//
// The daemon serves one connection and one request at a time on the socket that it receives from PID 1; the Go runtime
// serialises process creation anyway. Processes are created with CLONE_PARENT, so PID 1 is their parent and reports
// their exit. Attributes that the request does not set have PID 1's defaults. The daemon is stateless. If killed, it
// is restarted, and the client's pending request fails. If the connection closes before the reply is sent, the new
// process is killed.
//
// A new process assumes its caller's user and privileges in a series of steps (proc.Spec.Steps), and exits if any step
// fails. It shares the daemon's memory until it executes its program (sys.Start). That program is normally a
// trampoline, so the daemon never waits for the command's file systems.
//
// Run uses one dedicated thread. The umask and nice value are per-thread here, and the process-wide resource limits
// can be changed around a fork only while no other thread forks.
//
// A process with a terminal gets an intermediate session leader (RunSession, the ssi binary running as the caller's
// user). If its parent were in another session, the kernel would treat its group as orphaned (POSIX, "orphaned process
// group"), and the terminal could not stop it. The session leader forwards stops, continues, signals and the exit
// status.
//
// Client is the rexecd daemon's interface to the spawn daemon. Client.mu is held for one request, at most until the
// deadline. Guests is the equivalent for users of other nodes. Guests.mu is never held while acquiring Client.mu. A
// request has at most proc.MaxSpec bytes and five files.
//
// The daemon must never read a user's file as root, retain a request's descriptor, or accept a request from a non-root
// user.
package spawn
