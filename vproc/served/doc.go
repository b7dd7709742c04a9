// Package served lets a process use a regular file that is open on another node. Locally, a File presents it as a FUSE
// file system with one entry. On the remote node, Serve executes the requests. A stream socket between them carries
// one request at a time, so nothing is in flight while the process is frozen.
//
// The file supports read, write, truncate, sync and stat, without caching. It does not support locks, writable
// mappings or mode changes. If the socket closes or is silent for answerTime outside a network outage, all operations
// fail with EIO. File.Cached describes the differences for perf(1) files.
//
// With a Conn, either side continues after a crash. A request that cannot be repeated, such as an append, is executed
// by a sys.Worker, which outlives the server. It fails with EIO only if that process is killed in the call.
//
// The only goroutines are those of File.Run. File.mu is held from a request until its reply.
//
// The process that serves a File must never open or stat it. If killed during that call, the process would wait for
// itself forever.
package served
