// Package rpc defines the protocol between CFS clients and the server. It uses one ordered stream per client and
// export. A client sends Requests; the server processes them in order and sends Replies.
//
// A client first sends Hello, then replays the changes that may be missing from the server's disk, and then sends
// Claims for everything that it holds. Normal operation starts with the reply to Ready. The sequence is the same after
// a lost connection, a client restart or a change of server.
//
// A message consists of a four-byte length, its fields as varints, and its Data. Clients store changes in this
// encoding across restarts, so a new field requires a new Version, and the old version must remain readable.
//
// Each Conn has one goroutine for asynchronous writes; Close waits for it. Conn.writing is held while queued messages
// are written to the network. It is acquired before Conn.mu, which guards the queue.
//
// A message has at most MaxData bytes of data and MaxList items per list. Network writes time out after writeTime.
//
// The package must never trust a length field. It must leave the interpretation of a message to the receiver.
package rpc
