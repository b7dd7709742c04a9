package api

import (
	"ssi/internal/id"
	"ssi/internal/sys"
)

// Methods of the role iod, at its own socket; for everybody.
const (
	MethodIPC      = "ssi.ipc.All"      // nothing → IPC
	MethodSysV     = "ssi.ipc.SysV"     // nothing → SysVObjects
	MethodSysVFile = "ssi.ipc.SysVFile" // SysVFile → SysVFile
	MethodShmFiles = "ssi.ipc.ShmFiles" // nothing → ShmFiles
	// MethodKeepUndo is for a process that leaves: Undo → the adjustments that the role has not taken; root.
	MethodKeepUndo = "ssi.ipc.KeepUndo"
	// MethodTakeUndo is for one that has come: Undo, of a PID → the adjustments that the role has given up; root.
	MethodTakeUndo = "ssi.ipc.TakeUndo"
	// MethodListUndo is MethodTakeUndo without the change.
	MethodListUndo = "ssi.ipc.ListUndo"
	// MethodFindUndo returns the adjustments that any node keeps for a process: Undo, of a PID → adjustments; root.
	MethodFindUndo = "ssi.ipc.FindUndo"
	// These replace MethodKeepUndo and MethodTakeUndo, which remain for release e6d5524d. They take an UndoTransfer;
	// root. MethodPendingUndo returns a PendingUndo.
	MethodBeginUndo   = "ssi.ipc.BeginUndo"
	MethodPendingUndo = "ssi.ipc.PendingUndo"
	MethodEndUndo     = "ssi.ipc.EndUndo"
	// MethodWithdraw returns when other nodes have cleared up after this one's processes that have ended:
	// nothing → nothing; root. It is of use only while there is a file SysVWaits.
	MethodWithdraw = "ssi.ipc.Withdraw"
	SysVWaits      = "/run/ssi/sysv.waits"
	// MethodAwaitCleanup waits, without a time limit, until all nodes have cleaned up after a process that has ended:
	// Undo, of a PID → nothing. It is needed only if the file SysVWatched, followed by the PID, exists.
	MethodAwaitCleanup = "ssi.ipc.AwaitCleanup"
	SysVWatched        = "/run/ssi/sysv.watched."
	// SysVReturning, followed by a PID of this node, exists from the end of the process's holder until the process or
	// a new holder has the PID. The process is alive meanwhile.
	SysVReturning = "/run/ssi/sysv.returning."
	// SysVUndo, followed by a PID, exists while MethodTakeUndo may return something for that process.
	SysVUndo = "/run/ssi/sysv.undo."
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

// UndoTransfer describes the transfer of one SEM_UNDO adjustment between a process and iod.
type UndoTransfer struct {
	PID     int32          `json:"pid"`
	Daemon  int32          `json:"daemon"`            // the PID of the sender
	Own     sys.Adjustment `json:"own"`               // what the process has now
	Copy    bool           `json:"copy,omitempty"`    // iod is to copy Own; else the process is about to be changed
	Reset   bool           `json:"reset,omitempty"`   // SETVAL has cleared the adjustment
	Unknown bool           `json:"unknown,omitempty"` // Own could not be measured
}

// PendingUndo is iod's side of an UndoTransfer.
type PendingUndo struct {
	Begun    bool           `json:"begun"`
	Changing bool           `json:"changing"` // the process may have been changed
	Kept     sys.Adjustment `json:"kept"`     // what iod has now
}

// Undo is what a process has to undo on the semaphores of this node (SEM_UNDO).
type Undo struct {
	PID int32            `json:"pid"`
	All []sys.Adjustment `json:"all,omitempty"`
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
