package rpc

import "ssi/internal/id"

// Status is what a server tells of itself.
type Status struct {
	Recovering bool           `json:"recovering"` // it waits for the clients of the last server
	Inodes     int            `json:"inodes"`     // tokens, of all clients
	Orphans    int            `json:"orphans"`    // files without a name that may still be open
	Clients    []ClientStatus `json:"clients"`
}

// ClientStatus is one session, as the server sees it.
type ClientStatus struct {
	Node         id.Node `json:"node"`
	Connected    bool    `json:"connected"`
	Tokens       int     `json:"tokens"`
	Locks        int     `json:"locks"`
	Requests     uint64  `json:"requests"`
	BytesRead    uint64  `json:"bytes_read"`
	BytesWritten uint64  `json:"bytes_written"`
}

// User is a node that has to do with a file.
type User struct {
	Node      id.Node `json:"node"`
	Token     string  `json:"token"`
	Open      bool    `json:"open"`
	Writing   bool    `json:"writing"`
	Executing bool    `json:"executing"`
	Locks     []Lock  `json:"locks,omitempty"`
}

// Lock is one on the bytes from Start to End, both included.
type Lock struct {
	Start uint64 `json:"start"`
	End   uint64 `json:"end"`
	Owner uint64 `json:"owner"`
	PID   uint32 `json:"pid"`
	Write bool   `json:"write"`
	Flock bool   `json:"flock"`
}
