package api

import "ssi/internal/id"

// Methods of the role iod for POSIX message queues.
const (
	// MethodQueues: nothing → Queues, those that are in this node's kernel. Anybody.
	MethodQueues = "ssi.ipc.Queues"
	// MethodCopyQueue: CopyQueue → the name of a new file in call.QueueFiles, for the same open queue. It stays for a
	// minute; who opens it takes a shared lock of flock(2). Root.
	MethodCopyQueue = "ssi.ipc.CopyQueue"
)

// CopyQueue is for a process that moves.
type CopyQueue struct {
	Name  string `json:"name"`            // of a file in call.QueueFiles of any node
	Close bool   `json:"close,omitempty"` // that is of no use afterwards
}

// Queues is those of a node.
type Queues struct {
	Queues []Queue `json:"queues"`
}

// Queue is a POSIX message queue that has a name.
type Queue struct {
	Name        string    `json:"name"` // with its slash
	UID         uint32    `json:"uid"`
	GID         uint32    `json:"gid"`
	Mode        uint32    `json:"mode"`
	Messages    int64     `json:"messages"`
	MaxMessages int64     `json:"max_messages"`
	MessageSize int64     `json:"message_size"`
	OpenOn      []id.Node `json:"open_on,omitempty"` // the other nodes that have it open
}
