// Package tftp is a read-only TFTP server for boot loaders, built on github.com/pin/tftp/v3. It implements RFC 1350
// with the options blksize (RFC 2348) and tsize (RFC 2349).
//
// It serves the names in a Files (the boot tree) and per-machine content from the Dynamic hook. A requested name is
// never used as a path. It supports only octet mode, and only IPv4, because machines find it through DHCPv4. Files
// larger than a boot loader are served over HTTP.
//
// The library allocates a socket, buffers and a goroutine for every request. It therefore reads through a filter
// (door), which passes only well-formed requests within the Limits and answers the others itself.
//
// # Goroutines and locks
//
// The library runs one goroutine to receive requests and one per transfer. Close waits for them, for at most
// Retries+1 times Wait if a client is silent. The leaf lock door.mu guards the transfer counts. Transfer sockets are
// created in the process's network namespace, which must be that of the listening socket.
//
// # Limits
//
// At most Limits.Transfers transfers run at once, and Limits.PerClient per address. A refused request gets one
// packet in reply; a packet that is not a request gets none. Names have at most MaxName bytes, requests MaxRequest
// bytes, and blocks 512 to maxBlock bytes. A datagram is sent up to Retries+1 times, Limits.Wait apart. A transfer
// times out after Limits.Total.
//
// The package must never write to anything but its sockets.
package tftp
