// Package protocol defines the messages of remote execution and migration, and the helpers that both ends of a
// connection share.
//
//	request.go, identity.go           the request that starts a command
//	frame.go, signal.go, failure.go   frames between a command and its caller
//	session.go                        resuming a command, and checking that its caller is alive
//	control.go                        connections and messages between the node daemon and rexecd
//	caller.go                         the journal format of a caller that rexecd hosts
//	conn.go                           timeouts and connection helpers
//
// Different versions of ssi exchange these formats during an upgrade. Numbers, binary field order and JSON keys must
// never change. The package has no state or locks. Only Splice starts a goroutine, and waits for it.
package protocol
