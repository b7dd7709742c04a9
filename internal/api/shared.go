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

// The methods of iod for a listener with a node-local name that leaves its node with a job. They are for root.
const (
	MethodSocketCheck  = "ssi.socket.Check"  // Rebinding → nothing; fails if MethodSocketRebind would
	MethodSocketRebind = "ssi.socket.Rebind" // Rebinding → nothing; after an error the socket may be bound
	MethodSocketUnlink = "ssi.socket.Unlink" // SocketFile → nothing; on the node that the job has left
)

// SocketFile is the file of a listener in /run or in a node-local /tmp.
type SocketFile struct {
	Path  []byte `json:"path"`
	Inode uint64 `json:"inode"`
	// Owners has an entry for each directory below /run or /tmp, and then one for the file.
	Owners []FileOwner `json:"owners"`
}

// FileOwner is the owner and the permissions of a file.
type FileOwner struct {
	User  uint32 `json:"user"`
	Group uint32 `json:"group"`
	Mode  uint32 `json:"mode"`
}

// Rebinding asks for an unbound socket to listen at the name that it had on another node.
type Rebinding struct {
	Name    []byte      `json:"name"` // the result of getsockname(2); "@" precedes an abstract name
	File    *SocketFile `json:"file"` // nil for an abstract name
	Type    int         `json:"type"`
	Backlog int         `json:"backlog"` // negative if it does not listen
	Server  int         `json:"server"`  // the PID of the program
	// The credentials that clients get by SO_PEERCRED.
	User   uint32   `json:"user"`
	Group  uint32   `json:"group"`
	Groups []uint32 `json:"groups"`
	// The process that has the socket now, and its descriptor.
	PID int `json:"pid"`
	FD  int `json:"fd"`
}
