// Package fuse is the server's end of a connection to the kernel that makes a file system (FUSE,
// include/uapi/linux/fuse.h, fuse(4)) or a character device (CUSE). Its servers survive their own death: a new
// process takes the connection over from a kept descriptor and asks the kernel to send again what was never answered.
// docs/decisions/0009-fuse-connection.md says why it is no library from outside.
//
// Make and MakeDevice make a connection, and agree on its Terms before anybody can ask for anything. Adopt goes on
// with one that another process made: it needs the same Terms. So who keeps the descriptor keeps them, too, or never
// changes what he asks for.
//
// Serve calls a handler for each Request. What came with it is in the structure of its operation (Request.IO and so
// on), in Name and in Input; ops.go lists which operation has what. Requests that no kernel sends are answered with
// EIO. What a handler does not know it answers with ENOSYS: for most operations the kernel does not ask again, and
// does without. Of the answers to a request the first counts.
//
// Input lies in the buffer that it was read into, until the answer; what Data answers is not copied either, if it is
// long.
//
// Goroutines: Serve reads in as many as it is told and calls the handler in them; it returns when the file system or
// device is gone, and waits for all of them. A handler that would wait must go on in a goroutine of its own, which it
// waits for itself. ServeInline does that for its handlers, which only say that they will wait.
//
// Locks: Conn.mu guards the free buffers, interrupts.mu who can be interrupted; both are leaves.
//
// Limits: Terms.MaxWrite bytes of a Write; readers + held buffers (see Serve) of that and headRoom; Terms.Background
// requests that nobody waits for.
//
// A server that is killed while one of its threads waits for its own mount does not end before another one serves.
// A server must never fork while it serves, and never notify the kernel of a name (InvalidateEntry, Expire, Deleted)
// in a goroutine that a request about the same directory waits for: the kernel holds the lock of the directory
// meanwhile. ExpireAll needs no lock. A Write with WriteCache must never wait for Invalidate of its file.
package fuse
