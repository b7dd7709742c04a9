// Package rpc is what the clients and the server of CFS say to each other, on one ordered stream for each client and
// export. A client sends Requests; the server works on them in order, and sends Replies.
//
// A connection begins with Hello, goes on with the changes that the server's disk may lack, and with Claims of all
// that the client holds, and serves from the answer to Ready on. It is the same after a cut connection, a new client
// daemon or a new server.
//
// A message is its length in four bytes, its fields as varints, and its Data. Clients keep changes in this encoding
// over their own restart: a new field needs a new Version, and the old one must still be read.
//
// Goroutines: each Conn has one that writes what nobody waits for; Close waits for it. Locks: Conn.writing is held
// while the network takes what was queued, and comes before Conn.mu, which guards the queue.
//
// Limits: MaxData bytes of data in a message, MaxList items in a list, writeTime for the network to take them.
//
// It must never trust a length, nor judge what a message means: that is for its receiver.
package rpc
