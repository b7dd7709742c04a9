package api

import "ssi/internal/id"

// MethodSockets lists what this node relays to others. It is a method of the role iod, for anybody: no parameters,
// a SocketsReply.
const MethodSockets = "ssi.ipc.Sockets"

// SocketsReply is in the order of the names.
type SocketsReply struct {
	Sockets []RelayedSocket `json:"sockets"`
}

// RelayedSocket is a connection with another node, the way to a socket of datagrams there, or a fifo.
type RelayedSocket struct {
	Kind    string  `json:"kind"` // stream, seqpacket, dgram or fifo
	Name    string  `json:"name"`
	Client  bool    `json:"client"` // this node has connected, sends or writes
	PID     int     `json:"pid"`    // that has done so, or listens; 0: not known
	Peer    id.Node `json:"peer"`
	PeerPID int     `json:"peer_pid"`
}
