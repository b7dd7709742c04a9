// Package fuse implements the server side of the kernel protocols for user-space file systems (FUSE; see
// include/uapi/linux/fuse.h and fuse(4)) and character devices (CUSE). A connection survives a server crash: a new
// process takes it over from a stored descriptor and asks the kernel to resend unanswered requests.
// docs/decisions/0009-fuse-connection.md explains why no external library is used.
//
// Make and MakeDevice create a connection and negotiate its parameters (Terms) before any request can arrive. Adopt
// takes over a connection from another process and needs the same Terms, so a server must either store them with the
// descriptor or never change what it requests.
//
// Serve calls a handler for each Request. The arguments are in the operation's structure (such as Request.IO), in
// Name and in Input; ops.go lists them per operation. Malformed requests fail with EIO. A handler answers
// unsupported operations with ENOSYS, after which the kernel stops sending most of them. Only the first reply to a
// request takes effect.
//
// Input points into the read buffer and is valid until the reply. Data does not copy large replies.
//
// Goroutines: Serve reads requests and calls the handler in the given number of goroutines. When the file system or
// device is gone, it waits for them and returns. A handler that would block must continue in its own goroutine,
// which the server must wait for. ServeInline does this for its handlers, which only call Request.Detach before
// blocking.
//
// Locks: Conn.mu guards the free buffers, and interrupts.mu the interruptible requests; both are leaf locks.
//
// Limits: Terms.MaxWrite bytes per Write; readers + held buffers (see Serve), each of that size plus headRoom;
// Terms.Background background requests.
//
// A server that is killed while one of its threads waits on its own mount cannot exit until another server takes
// over. Only ServeInline tolerates a fork. A server must never send an entry notification (InvalidateEntry, Expire,
// Deleted) from a goroutine that a request on the same directory waits for, because the kernel holds the directory
// lock during the request. ExpireAll needs no lock. A Write with WriteCache must never wait for an Invalidate of its
// file.
package fuse
