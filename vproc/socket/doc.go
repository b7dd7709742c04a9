// Package socket dumps and restores TCP and UDP sockets: their addresses, their options and, using TCP_REPAIR
// (tcp(7)), their connection state. Package steer routes packets to the restored socket. For unix(7) sockets, this
// package handles the options, and the connections and queues of a job's Web. Every option that the kernel can report
// is carried or refused; see optionTable.
// An MPTCP listener is restored as a TCP listener. A job can also have pending TCP connections (Backlog), and raw,
// ping, netlink and packet sockets (LowLevel).
//
// Describe makes no change visible to the program or its peer. However, it requires a connection that drops incoming
// packets (Deafen), and leaves it with a zero send window, answering only keepalives. State.Make creates a socket that
// sends nothing until State.Start.
//
// The package has no goroutines or locks. It must never let the old socket acknowledge data that the new socket does
// not have.
package socket
