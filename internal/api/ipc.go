package api

import "ssi/internal/id"

// Methods of the role iod, at its own socket; for everybody.
const (
	MethodIPC           = "ssi.ipc.All"           // nothing → IPC
	MethodSysV          = "ssi.ipc.SysV"          // nothing → SysVObjects
	MethodHeldSemaphore = "ssi.ipc.HeldSemaphore" // HeldSemaphore → HeldSemaphore; root
	MethodSysVFile      = "ssi.ipc.SysVFile"      // SysVFile → SysVFile
	MethodShmFiles      = "ssi.ipc.ShmFiles"      // nothing → ShmFiles
)

// IPC is what all nodes have.
type IPC struct {
	Nodes  []NodeIPC `json:"nodes"`
	Errors []string  `json:"errors,omitempty"` // of the nodes that are missing
}

// NodeIPC is what one has.
type NodeIPC struct {
	Node    id.Node         `json:"node"`
	SysV    []SysVObject    `json:"sysv,omitempty"`
	Queues  []Queue         `json:"queues,omitempty"`
	Files   []ShmFile       `json:"files,omitempty"`
	Memory  []SharedMemory  `json:"memory,omitempty"`
	Sockets []RelayedSocket `json:"sockets,omitempty"`
}

// SysVObjects is those in the kernel of a node.
type SysVObjects struct {
	Objects []SysVObject `json:"objects"`
}

// SysVObject is a set of semaphores, a message queue or a segment.
type SysVObject struct {
	Kind  string `json:"kind"` // sem, msg or shm
	ID    int32  `json:"id"`   // below 2^24 it is the node's own
	Key   int32  `json:"key"`
	UID   uint32 `json:"uid"`
	Mode  uint32 `json:"mode"`  // permissions
	Count int64  `json:"count"` // of semaphores, messages or attachments
	Bytes int64  `json:"bytes"` // of the messages, or the segment
}

// HeldSemaphore is a set of this node on which a process of another one has something to undo (SEM_UNDO).
type HeldSemaphore struct {
	PID int32 `json:"pid"`
	ID  int32 `json:"id,omitempty"` // 0: there is none
}

// SysVFile is a file of /proc/sysvipc, with the objects of all nodes.
type SysVFile struct {
	Name string `json:"name"` // sem, msg or shm
	Text string `json:"text,omitempty"`
}

// ShmFiles is the files in /dev/shm of a node that all nodes see.
type ShmFiles struct {
	Files []ShmFile `json:"files"`
}

// ShmFile is one of them.
type ShmFile struct {
	Name   string `json:"name"`
	Size   uint64 `json:"size"` // bytes
	UID    uint32 `json:"uid"`
	Mode   uint32 `json:"mode"`   // permissions
	Object string `json:"object"` // its name in SharedMemory
}
