package api

import "ssi/internal/id"

// The methods for sockets whose names are each node's own, and are shared.
const (
	MethodSocketShare = "ssi.socket.Share" // []SocketRule → nothing: all of them or none; root
	MethodSocketList  = "ssi.socket.List"  // nothing → SocketList; anybody
)

// SocketRule says whether names are shared.
type SocketRule struct {
	Name    string `json:"name"` // a path or "@" and an abstract name, or a pattern of these; or a port
	Shared  bool   `json:"shared"`
	Default bool   `json:"default,omitempty"` // nobody has asked for it
}

// SocketList is the rules, of which the last one that matches counts, and the sockets that are shared now.
type SocketList struct {
	Rules   []SocketRule   `json:"rules"`
	Sockets []SharedSocket `json:"sockets"`
}

// SharedSocket is one that a node offers to the others.
type SharedSocket struct {
	Name string  `json:"name"`
	Type string  `json:"type"` // stream, seqpacket or dgram
	Node id.Node `json:"node"`
	UID  uint32  `json:"uid"`
	PID  int32   `json:"pid,omitempty"`
	Here string  `json:"here"` // SocketOwn, SocketProxy, or why the node that is asked does not reach it
}

// What a node has of a shared socket.
const (
	SocketOwn   = "own"
	SocketProxy = "proxy"
)
